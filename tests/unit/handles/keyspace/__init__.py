"""Keyspaces and transactions."""
