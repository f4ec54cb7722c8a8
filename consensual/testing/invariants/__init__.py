"""Invariants of Raft, and the checker that tests them each time a node has processed events."""
