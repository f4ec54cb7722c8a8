"""The third tier: clusters together with other programs, and with faults of the host."""
