"""Admission, and the bounds of a node's memory."""
