"""The limit for the size of an object."""
