"""`KeyValueStore`."""
