"""Turns of the core, and the I/O that they cause. Start with `runtime`."""
