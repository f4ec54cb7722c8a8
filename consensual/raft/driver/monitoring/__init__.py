"""What a node shows of itself: status, metrics, problems and reports."""
