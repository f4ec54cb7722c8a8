"""The connections that a `Receiver` has accepted, until they are upgraded.

They are closed if the other end has vanished. The largest are also closed if all of them together
have sent too many headers without an end: these need no token, and aiohttp accepts 1 MiB of them on
each connection.
"""

import socket
import sys
from asyncio import BaseTransport, get_running_loop
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Optional

from aiohttp import web

from consensual.http.responses import Handler

LOSS_TIMEOUT = 240
"""Seconds after which a connection is closed if the other end has vanished, for example because its
host has lost power. By default, systems wait for more than two hours."""

PROBE_INTERVAL, PROBE_COUNT = 20, 9
"""Seconds between two probes of a silent connection, and the number of probes without an answer
after which it is closed."""

HEADERS_LIMIT = 64 << 20
"""Bytes of unfinished headers on all connections together. Above this, the largest are closed."""

END_OF_HEADERS = b'\r\n\r\n'

TCP_RXT_CONNDROPTIME = 0x80
"""Its value in netinet/tcp.h of macOS. Python has no name for it."""


def loss_options() -> Mapping[int, int]:
    """Return the TCP options that close a connection after `LOSS_TIMEOUT`, with their values.

    They differ between systems.
    """
    idle = LOSS_TIMEOUT - PROBE_COUNT * PROBE_INTERVAL
    by_name = {
        # Probes are only sent while no data wait for an acknowledgement.
        'TCP_KEEPIDLE': idle,
        'TCP_KEEPALIVE': idle,  # the same on macOS
        'TCP_KEEPINTVL': PROBE_INTERVAL,
        'TCP_KEEPCNT': PROBE_COUNT,
        # If data wait, this limits how long they are sent again. In milliseconds, on Linux.
        'TCP_USER_TIMEOUT': 1000 * LOSS_TIMEOUT,
    }
    options = {
        getattr(socket, name): value for name, value in by_name.items() if hasattr(socket, name)
    }
    if sys.platform == 'darwin':
        options[TCP_RXT_CONNDROPTIME] = LOSS_TIMEOUT
    return options


def detect_loss(transport: Optional[BaseTransport]) -> None:
    """Let the system close a connection if the other end has vanished.

    Streams need it in an application that does not use `HTTPProtocol`, too: they have no timeout.
    """
    connection = None if transport is None else transport.get_extra_info('socket')
    if connection is not None:
        for option, value in loss_options().items():
            with suppress(OSError):  # the system does not have it, or the connection is closed
                connection.setsockopt(socket.IPPROTO_TCP, option, value)


class AcceptedConnections:
    """Makes sure that unfinished headers on the connections of an application stay small."""

    def __init__(self) -> None:
        self._unfinished: dict[HTTPProtocol, int] = {}  # bytes of headers
        self._total = 0

    def install(self, app: web.Application) -> None:
        """Add the middleware that sees each request first. The application must not run yet."""
        app.middlewares.insert(0, self._handle)

    @web.middleware
    async def _handle(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Handle a request. What arrives on the connection after it are the next headers."""
        try:
            return await handler(request)
        finally:
            if isinstance(request.protocol, HTTPProtocol):
                if request.content.is_eof():
                    request.protocol.expect_headers()
                else:  # what arrives next is still the body, which aiohttp reads and drops
                    request.content.on_eof(request.protocol.expect_headers)

    def count(self, protocol: 'HTTPProtocol', size: int) -> None:
        """Count a part of unfinished headers. If there are too many, close the largest ones."""
        self._unfinished[protocol] = self._unfinished.get(protocol, 0) + size
        self._total += size
        if self._total <= HEADERS_LIMIT:
            return
        # Make room for more than the next part, because sorting many connections takes long.
        for largest in sorted(self._unfinished, key=self._unfinished.__getitem__, reverse=True):
            if self._total <= HEADERS_LIMIT - HEADERS_LIMIT // 16:
                break
            self.forget(largest)
            if largest.transport is not None:
                largest.transport.abort()

    def forget(self, protocol: 'HTTPProtocol') -> None:
        """Do not count the headers on a connection: they are finished, or it is closed."""
        self._total -= self._unfinished.pop(protocol, 0)


class HTTPProtocol(web.RequestHandler):
    """Receives the requests on one connection.

    options: arguments of `web.RequestHandler`.
    """

    __slots__ = '_connections', '_expects_headers', '_last_bytes'

    def __init__(
        self, connections: AcceptedConnections, server: web.Server, **options: Any
    ) -> None:
        super().__init__(server, loop=get_running_loop(), **options)
        self._connections = connections
        self.expect_headers()

    def expect_headers(self) -> None:
        """Count what arrives, up to the end of the headers."""
        self._expects_headers = True
        self._last_bytes = b''

    def connection_made(self, transport: BaseTransport) -> None:
        """Begin to receive."""
        super().connection_made(transport)
        detect_loss(transport)

    def data_received(self, data: bytes) -> None:
        """Handle the requests that are complete with these data."""
        super().data_received(data)
        if self._expects_headers:
            received = self._last_bytes + data
            if END_OF_HEADERS in received:
                self._expects_headers = False
                self._connections.forget(self)
            else:
                self._last_bytes = received[1 - len(END_OF_HEADERS) :]
                self._connections.count(self, len(data))

    def connection_lost(self, exc: Optional[BaseException]) -> None:
        """Cancel the request in progress."""
        self._connections.forget(self)
        super().connection_lost(exc)
