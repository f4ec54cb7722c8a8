"""A node's pending calls: commands, reads, watches and membership changes. Start with `base`."""
