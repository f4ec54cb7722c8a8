"""`Queue`, its jobs and its workers."""
