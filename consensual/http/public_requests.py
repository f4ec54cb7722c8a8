"""Requests that need no token, such as `GET /health`.

`port.Port` limits the number of client connections. Public requests bypass that limit, and their
connections count as unauthorised. Otherwise, anybody could use up the limit without a token. And at
the limit, `/health` would be refused, so a supervisor would restart a healthy node.
"""

from aiohttp import web

from consensual.http.responses import Handler, json_errors


def mark_as_public(handler: Handler) -> Handler:
    """Mark the handler of a route whose requests need no token; return it."""
    handler.is_public = True  # type: ignore[attr-defined]
    return handler


@web.middleware
async def answer_public_requests(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Answer a public request without the other middlewares. Add this one in front of them."""
    own = request.match_info.handler
    if getattr(own, 'is_public', False):
        return await json_errors(request, own)
    return await handler(request)
