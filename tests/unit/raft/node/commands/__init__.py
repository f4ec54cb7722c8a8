"""Commands, from the call to its outcome."""
