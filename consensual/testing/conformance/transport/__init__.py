"""The test suite for transports. `harness` has what its tests share."""
