"""How a node uses its storage."""
