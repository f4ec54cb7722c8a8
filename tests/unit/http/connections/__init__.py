"""Ports and connections: their limits, their errors, and how they close."""
