"""Holding a lock: the caller's side. The state machines of locks are in `consensual.machines`."""
