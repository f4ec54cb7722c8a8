"""`consensual serve` as a process."""
