"""Serves nodes on loopback sockets, and connects to them."""
