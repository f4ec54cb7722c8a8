"""How a node is made, starts, stops and fails."""
