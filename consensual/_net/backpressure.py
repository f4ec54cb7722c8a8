"""The former names of `route_limits`, until all its users have the new ones."""

from consensual._net.route_limits import CHUNK_SIZE, TOTAL_LIMIT
from consensual._net.route_limits import RouteLimits as Backpressure

__all__ = ['CHUNK_SIZE', 'TOTAL_LIMIT', 'Backpressure']
