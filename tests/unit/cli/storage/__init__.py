"""`consensual storage` and `consensual state`, which read files."""
