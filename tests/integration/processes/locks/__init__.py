"""Locks and exclusive jobs across processes."""
