"""The types of values, and how they are written and read."""
