"""Sockets and HTTP, as `consensual.http` and etcd's API share them."""
