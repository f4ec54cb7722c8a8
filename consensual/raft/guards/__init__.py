"""Errors and warnings for mistakes in the user's arguments, classes and transport."""
