"""Protects a `Receiver` against dead HTTP connections and incomplete request headers.

TCP keepalive detects and closes connections whose remote end has disappeared.

The total size of incomplete headers is capped across all connections, because anyone can send
headers without a token, and aiohttp buffers up to 1 MiB of them per connection. The cap no longer
applies to a connection once it has been upgraded; see `upgrade`.
"""

import socket
import sys
from asyncio import BaseTransport, get_running_loop
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from aiohttp import web

from consensual._net.framing import READ_SIZE
from consensual._net.messages import Handler

LOSS_TIMEOUT = 240
"""Seconds after which a connection is closed if the other end has vanished, for example because its
host has lost power. By default, systems wait for more than two hours."""

PROBE_INTERVAL, PROBE_COUNT = 20, 9
"""Seconds between two probes of a silent connection, and the number of probes without a reply
after which it is closed."""

HEADERS_LIMIT = 64 << 20
"""Total bytes of unfinished headers. Above this, the connections that sent the most are closed."""

END_OF_HEADERS = b'\r\n\r\n'

TCP_RXT_CONNDROPTIME = 0x80
"""The TCP option of macOS that limits retransmission time (netinet/tcp.h). `socket` lacks it."""


def loss_options() -> Mapping[int, int]:
    """Return this system's TCP options and values that close a connection after `LOSS_TIMEOUT`."""
    idle = LOSS_TIMEOUT - PROBE_COUNT * PROBE_INTERVAL
    by_name = {
        # Probes are only sent while no data waits for an acknowledgement.
        'TCP_KEEPIDLE': idle,
        'TCP_KEEPALIVE': idle,  # the same on macOS
        'TCP_KEEPINTVL': PROBE_INTERVAL,
        'TCP_KEEPCNT': PROBE_COUNT,
        # On Linux, this limits how long unacknowledged data is retransmitted, in milliseconds.
        'TCP_USER_TIMEOUT': 1000 * LOSS_TIMEOUT,
    }
    options = {
        getattr(socket, name): value for name, value in by_name.items() if hasattr(socket, name)
    }
    if sys.platform == 'darwin':
        options[TCP_RXT_CONNDROPTIME] = LOSS_TIMEOUT
    return options


def detect_loss(transport: BaseTransport | None) -> None:
    """Configure the socket so that the OS closes it if the other end disappears.

    Streaming handlers call this, too: they have no timeout, and may run without `HTTPProtocol`.
    """
    connection = None if transport is None else transport.get_extra_info('socket')
    if connection is not None:
        for option, value in loss_options().items():
            with suppress(OSError):  # the option is unsupported, or the connection is closed
                connection.setsockopt(socket.IPPROTO_TCP, option, value)


class AcceptedConnections:
    """Makes sure that unfinished headers on the connections of an application stay small."""

    def __init__(self) -> None:
        self._unfinished: dict[HTTPProtocol, int] = {}  # bytes of headers
        self._total = 0

    def install(self, app: web.Application) -> None:
        """Add the middleware that sees each request first. Call this before the app starts."""
        app.middlewares.insert(0, self._handle)

    @web.middleware
    async def _handle(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Handle a request, then count the bytes after its body as headers of the next request."""
        protocol = request.protocol
        if not isinstance(protocol, HTTPProtocol):
            return await handler(request)
        protocol.end_headers()  # they may have arrived before the previous request had ended
        try:
            return await handler(request)
        finally:
            if request.content.is_eof():
                protocol.expect_headers()
            else:  # what arrives next is still the body, which aiohttp reads and drops
                request.content.on_eof(protocol.expect_headers)

    def count(self, protocol: 'HTTPProtocol', size: int) -> None:
        """Count `size` bytes of unfinished headers. Close connections above `HEADERS_LIMIT`."""
        self._unfinished[protocol] = self._unfinished.get(protocol, 0) + size
        self._total += size
        if self._total <= HEADERS_LIMIT:
            return
        # Free a sixteenth of the limit in one go, because sorting many connections is slow.
        for largest in sorted(self._unfinished, key=self._unfinished.__getitem__, reverse=True):
            if self._total <= HEADERS_LIMIT - HEADERS_LIMIT // 16:
                break
            self.forget(largest)
            if largest.transport is not None:
                largest.transport.abort()

    def forget(self, protocol: 'HTTPProtocol') -> None:
        """Stop counting the headers of a connection that has finished them, or is closed."""
        self._total -= self._unfinished.pop(protocol, 0)


class HTTPProtocol(web.RequestHandler):
    """Receives the requests on one connection.

    options: arguments of `web.RequestHandler`.
    """

    __slots__ = '_connections', '_expects_headers', '_last_bytes'

    def __init__(
        self, connections: AcceptedConnections, server: web.Server, **options: Any
    ) -> None:
        # While a body waits for memory, aiohttp stops reading at twice this size, not at 512 KiB.
        super().__init__(server, loop=get_running_loop(), read_bufsize=READ_SIZE // 2, **options)
        self._connections = connections
        self.expect_headers()

    def expect_headers(self) -> None:
        """Start counting incoming bytes, up to the end of the headers."""
        self._expects_headers = True
        self._last_bytes = b''

    def end_headers(self) -> None:
        """Stop counting, because the headers are complete."""
        self._expects_headers = False
        self._connections.forget(self)

    def connection_made(self, transport: BaseTransport) -> None:
        """Start receiving requests."""
        super().connection_made(transport)
        detect_loss(transport)

    def data_received(self, data: bytes) -> None:
        """Handle any requests that this data completes."""
        are_headers = self._expects_headers  # before parsing, which can end a body
        super().data_received(data)
        if are_headers:
            # Empty lines before a request are ignored (RFC 9112 §2.2).
            received = self._last_bytes + data if self._last_bytes else data.lstrip(b'\r\n')
            if END_OF_HEADERS in received:
                self.end_headers()
            else:
                self._last_bytes = received[1 - len(END_OF_HEADERS) :]
                self._connections.count(self, len(data))

    def connection_lost(self, exc: BaseException | None) -> None:
        """Cancel the request in progress."""
        self._connections.forget(self)
        super().connection_lost(exc)
