"""Locks, leases and exclusive jobs, as their holders see them."""
