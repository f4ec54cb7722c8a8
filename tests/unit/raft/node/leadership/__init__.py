"""Elections, and the ways in which a leader hands over."""
