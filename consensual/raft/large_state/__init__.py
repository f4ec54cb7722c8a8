"""Containers and files that handle a large state without a long pause or a copy."""
