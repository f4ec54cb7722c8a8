"""What `Cluster`, `serve` and the command line add to a `Node`, for its operators."""
