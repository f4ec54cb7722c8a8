"""Tests of one storage. Tests that all storages must pass are in `tests/conformance`."""
