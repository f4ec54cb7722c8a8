"""A job for each minute, in real processes that are killed."""
