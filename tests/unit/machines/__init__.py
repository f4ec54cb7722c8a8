"""Tests of the state machines that come with the library."""
