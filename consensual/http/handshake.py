"""An earlier path of `consensual.http.peer.handshake`, which was documented."""

from consensual.http.peer.handshake import VERSION, HandshakeFailed

__all__ = ['VERSION', 'HandshakeFailed']
