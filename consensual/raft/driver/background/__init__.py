"""What a node does by itself: snapshots, expiry, joining and upgrades."""
