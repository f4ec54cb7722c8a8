"""Runs nodes and other programs as processes."""
