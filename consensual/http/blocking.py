"""An earlier path of `consensual.http.client.blocking`, which was documented."""

from consensual.http.client.blocking import BlockingClient

__all__ = ['BlockingClient']
