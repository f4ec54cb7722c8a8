"""Compare the JSON API of etcd v3 with that of another server, request by request."""
