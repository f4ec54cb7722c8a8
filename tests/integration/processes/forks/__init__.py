"""Forked processes, of the application and of a capture."""
