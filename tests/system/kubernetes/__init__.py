"""A control plane of Kubernetes on three nodes, whose leader is killed again and again."""
