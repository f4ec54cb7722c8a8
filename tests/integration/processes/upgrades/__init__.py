"""Processes with different releases or schemas."""
