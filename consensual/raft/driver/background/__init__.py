"""What a node does by itself: snapshots, expiry, upgrades, and consistency checks."""
