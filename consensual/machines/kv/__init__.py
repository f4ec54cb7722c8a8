"""The key-value store. `machine` has its commands and queries, and `store` its data."""
