"""Watches, and calls that wait for a condition."""
