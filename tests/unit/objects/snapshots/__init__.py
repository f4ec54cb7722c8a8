"""The snapshots of a replicated object."""
