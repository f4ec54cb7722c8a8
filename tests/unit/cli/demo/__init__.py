"""`consensual demo`."""
