"""Calls that wait for the leader: commands, reads and membership changes. Start with `base`."""
