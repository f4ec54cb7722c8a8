"""Messages between nodes: the sender, the server, and the proof of the peer token."""
