"""Long runs with large snapshots: `python -m tests.system.snapshots`."""
