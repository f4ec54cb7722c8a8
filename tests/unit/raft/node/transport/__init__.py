"""How a node uses its sender and its receiver."""
