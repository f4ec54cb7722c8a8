"""The test suite for storages. `harness` has what its tests share."""
