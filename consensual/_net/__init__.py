"""Shared networking code: listeners, framing, DNS, access control and memory limits."""
