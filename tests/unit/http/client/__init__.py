"""`Client`, and the side of the node that serves it."""
