"""Schema changes: another version of the object's class."""
