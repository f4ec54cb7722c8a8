"""What a node reports: its status, metrics and problems."""
