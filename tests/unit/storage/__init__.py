"""Tests of one storage. What all storages must pass is in `tests/integration/conformance`."""
