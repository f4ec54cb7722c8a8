"""An earlier path of `consensual.http.client.server`, which was documented."""

from consensual.http.client.server import ClientServer

__all__ = ['ClientServer']
