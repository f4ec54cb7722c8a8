"""`Cluster` and `BlockingCluster`: starting, operating and stopping them."""
