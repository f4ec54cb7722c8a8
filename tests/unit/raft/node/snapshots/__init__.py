"""How a node takes, sends and restores snapshots."""
