"""What a node does before it shuts down. Start with `steps`."""
