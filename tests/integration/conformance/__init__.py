"""Tests that every transport, or every storage, must pass."""
