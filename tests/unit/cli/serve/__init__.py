"""`consensual serve`."""
