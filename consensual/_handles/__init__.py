"""Calls of the methods of a replicated object, the same on nodes and on clients."""
