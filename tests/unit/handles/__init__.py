"""Tests of the callers' side, which all handles of a cluster share."""
