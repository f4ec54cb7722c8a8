"""Requests that need no token, such as `GET /health`.

`port.Port` limits the number of client connections. Public requests bypass that limit, and their
connections count as unauthorised. Otherwise, anybody could use up the limit without a token. And at
the limit, `/health` would be refused, so a supervisor would restart a healthy node.
"""

from aiohttp import web

from consensual.http.responses import Handler


def mark_as_public(handler: Handler) -> Handler:
    """Mark the handler of a route whose requests need no token; return it."""
    handler.is_public = True  # type: ignore[attr-defined]
    return handler


def is_public(request: web.Request) -> bool:
    """Return whether the route of a request needs no token."""
    return getattr(request.match_info.handler, 'is_public', False)
