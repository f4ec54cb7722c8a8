"""Serves etcd's API, and connects to it."""
