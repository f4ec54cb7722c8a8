"""Crashes lose no acknowledged command: real processes, damaged files and simulated nodes."""
