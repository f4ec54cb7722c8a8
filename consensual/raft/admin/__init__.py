"""For `Cluster` and the command line: a node's background duties, backups and upgrades."""
