"""Invariants of Raft and of state machines, and the checker that tests them in a simulation.

Raft's invariants are checked each time a node has processed events.
"""
