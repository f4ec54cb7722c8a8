"""Timers and leases."""
