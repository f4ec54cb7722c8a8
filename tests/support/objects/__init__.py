"""Replicated objects, and the ways in which tests run them."""
