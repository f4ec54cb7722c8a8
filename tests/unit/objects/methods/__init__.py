"""Calls of commands and queries."""
