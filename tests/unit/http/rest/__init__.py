"""The REST routes, readiness and metrics."""
