"""A fast path: repeated requests on a connection are read and handled without aiohttp's parser.

A busy client sends the same head (request line and headers) each time, except for `Content-Length`.
aiohttp parses and routes the first request. If it succeeds, the connection caches the head and
aiohttp's request object. For a later request with that head, the cached object gets the new body,
and goes to the same handler, which runs all its checks again. So this module parses no header but
the length, and knows nothing about hosts, tokens, limits or errors.

"The loop" below is the `while` loop in `FastPathProtocol.serve`, in the outermost middleware. For
aiohttp, it is one long request: aiohttp cancels it if the connection is lost, waits for it in a
shutdown, and queues other requests behind it. The loop ends and lets aiohttp handle a new head, a
large or slow request, pipelining, an error, a large response, or a client that does not read.
"""

import re
from asyncio import Future, TimerHandle, get_running_loop
from collections.abc import Sequence
from email.utils import formatdate
from functools import lru_cache, partial
from time import time
from typing import Any

from aiohttp import HttpVersion11, web
from aiohttp.typedefs import Middleware

from consensual._net.connections import END_OF_HEADERS, HTTPProtocol
from consensual._net.framing import limit_reads
from consensual._net.messages import BODY, Handler
from consensual._net.route_limits import CHUNK_SIZE

HEAD_LIMIT, HEAD_COUNT = 1 << 13, 8
"""Maximum size of a cached head in bytes, and maximum number of cached heads per connection."""

WAIT_TIME = 0.5
"""Seconds between two checks for progress. The loop ends if no whole request has arrived since the
previous check. The timeouts of aiohttp start only when the loop has ended."""

_LENGTH = re.compile(rb'\r\n[Cc]ontent-[Ll]ength: (0|[1-9][0-9]{0,8})\r\n')
_UNCACHEABLE_HEADERS = 'Content-Encoding', 'Expect', 'Transfer-Encoding', 'Upgrade'
_RESPONSE = b'HTTP/1.1 200 OK\r\nContent-Type: %b\r\nContent-Length: %d\r\nDate: %b\r\n\r\n%b'

Head = tuple[bytes, bytes]
"""The bytes of a head before the digits of its `Content-Length`, and those after them."""

Call = tuple[web.Request, Handler]
"""A request that aiohttp has read, and the handler, with middlewares, for its repetitions."""


class _AlreadySent(web.StreamResponse):
    """Tells aiohttp that the response was sent already, and that the connection stays open."""

    keep_alive = True

    async def prepare(self, request: web.BaseRequest) -> None:
        """Send no head."""

    async def write_eof(self, data: bytes = b'') -> None:
        """Send no body."""


def use_fast_path(middlewares: Sequence[Middleware]) -> Middleware:
    """Return the middleware that runs the loop. Add it in front of all other middlewares.

    middlewares: the middlewares that each repeated request passes through. All others are skipped:
        they must have nothing to do once the same head has succeeded on the connection.
    """

    @web.middleware
    async def serve(request: web.Request, handler: Handler) -> web.StreamResponse:
        protocol = request.protocol
        assert isinstance(protocol, FastPathProtocol)  # noqa: S101 - the server has no other one
        return await protocol.serve(request, handler, middlewares)

    return serve


class FastPathProtocol(HTTPProtocol):
    """Receives the requests on one connection, and passes to aiohttp those that are not repeated.

    The loop may consume data only while aiohttp is not holding a partial request.

    `_passed`: the number of bytes passed to aiohttp since the end of its previous request. If they
        are not exactly one request, as after pipelining, it stays above 0, which disables the loop.
    `_start`: the beginning of these bytes, up to `HEAD_LIMIT`.
    `_next`: the future for the next repeated request. The result None ends the loop.
    `_received`: the bytes of that request that have arrived so far.
    """

    __slots__ = '_calls', '_is_closing', '_next', '_passed', '_received', '_start', '_timer'

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._calls: dict[Head, Call] = {}
        self._passed = 0
        self._start = self._received = b''
        self._next: Future[Call | None] | None = None
        self._timer: TimerHandle | None = None
        self._is_closing = False

    async def serve(
        self, request: web.Request, handler: Handler, middlewares: Sequence[Middleware]
    ) -> web.StreamResponse:
        """Handle a request, and the repeated ones after it. Return the response to the last one."""
        try:
            response = await handler(request)
        finally:
            head = self._end_request(request)
            request[BODY] = b''  # aiohttp keeps the request until the next one arrives
        if head is None or not self._send(response):
            return response
        if len(self._calls) < HEAD_COUNT:
            handler = request.match_info.handler
            for middleware in reversed(middlewares):
                handler = partial(middleware, handler=handler)
            self._calls[head] = request, handler
        limit_reads(self.transport)
        loop = get_running_loop()
        self._timer = loop.call_later(WAIT_TIME, self._check_progress, None)
        try:
            while True:
                request[BODY] = b''  # otherwise `_calls` would keep the body in memory
                self._next = loop.create_future()
                if (call := await self._next) is None:
                    return _AlreadySent()
                request, handler = call
                response = await handler(request)
                if not self._send(response):
                    return response
        finally:
            request[BODY] = b''
            self._timer.cancel()

    def _end_request(self, request: web.Request) -> Head | None:
        """Return the head of a request that aiohttp has handled; None if it cannot be repeated.

        Resets `_passed` if aiohttp has received only the bytes of this request.
        """
        end = self._start.find(END_OF_HEADERS) + len(END_OF_HEADERS)
        head = self._start[:end]
        if not self._has_passed_only(request, head, end):
            return None
        self._passed = 0
        self._start = b''
        length = _LENGTH.search(head)
        if length is None or not _can_be_repeated(request):
            return None
        return head[: length.start(1)], head[length.end(1) :]

    def _has_passed_only(self, request: web.Request, head: bytes, end: int) -> bool:
        """Return whether aiohttp received exactly this request, whose body begins at `end`."""
        has_whole_body = request.content.is_eof() and 'Transfer-Encoding' not in request.headers
        if not has_whole_body:
            return False
        if self._passed != end + (request.content_length or 0):
            return False
        # If aiohttp counted a different number of lines, it may have ended the head elsewhere.
        lines = len(request.raw_headers) + 2  # with the request line and the empty line
        return head.count(b'\n') == head.count(b'\r\n') == lines

    def _send(self, response: web.StreamResponse) -> bool:
        """Write a small 200 response directly. Return False if aiohttp must send it instead."""
        transport = self.transport
        body = response.body if type(response) is web.Response else None
        if (
            type(body) is not bytes  # a stream, or a large body that is sent in chunks
            or response.status != 200
            or len(response.headers) != 1  # it has more headers than Content-Type
            or response.cookies  # aiohttp adds their headers later
            or self._passed
            or self._is_closing
            or transport is None
            or transport.is_closing()
            or transport.get_write_buffer_size()
        ):
            return False
        kind = response.headers['Content-Type'].encode()
        transport.write(_RESPONSE % (kind, len(body), _format_date(int(time())), body))
        return True

    def data_received(self, data: bytes) -> None:
        """Pass a repeated request to the loop if the loop is waiting, and all else to aiohttp."""
        if self._next is None or self._next.done():
            return self._pass_on(data)
        self._received = data = self._received + data
        end = data.find(END_OF_HEADERS, 0, HEAD_LIMIT) + len(END_OF_HEADERS)
        if (length := _LENGTH.search(data, 0, end)) is None:
            return self._end_loop()
        call = self._calls.get((data[: length.start(1)], data[length.end(1) : end]))
        size = int(length[1])
        is_large = size > CHUNK_SIZE
        is_pipelined = len(data) > end + size
        if call is None or is_large or is_pipelined:
            return self._end_loop()
        if len(data) == end + size:  # otherwise wait for the rest of the body
            self._received, call[0][BODY] = b'', data[end:]
            self._next.set_result(call)
        return None

    def _pass_on(self, data: bytes) -> None:
        self._passed += len(data)
        self._start += data[: HEAD_LIMIT - len(self._start)]
        super().data_received(data)

    def _check_progress(self, earlier: Future[Call | None] | None) -> None:
        """End the loop if it is still waiting for the same request as at the previous check."""
        if self._next is earlier:
            self._end_loop()
        self._timer = get_running_loop().call_later(WAIT_TIME, self._check_progress, self._next)

    def _end_loop(self) -> None:
        """End the loop if it is waiting for a request, and pass any buffered data to aiohttp."""
        if self._next is not None and not self._next.done():
            self._next.set_result(None)
            data, self._received = self._received, b''
            self._pass_on(data)

    def close(self) -> None:
        """Close the connection after the request in progress. aiohttp calls this in a shutdown."""
        self._is_closing = True
        self._end_loop()
        super().close()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Cancel the request in progress."""
        self._calls.clear()  # break the reference cycle: the cached requests refer to this object
        super().connection_lost(exc)


@lru_cache(1)
def _format_date(seconds: int) -> bytes:
    return formatdate(seconds, usegmt=True).encode()


def _can_be_repeated(request: web.Request) -> bool:
    """Return whether the request object can be passed to its handler again with a new body."""
    if BODY not in request:  # the handler has not called `read_body`
        return False
    if request.app.on_response_prepare:  # `_send` would skip these callbacks
        return False
    is_persistent = request.version == HttpVersion11 and request.keep_alive
    has_unusual_header = any(name in request.headers for name in _UNCACHEABLE_HEADERS)
    return request.method == 'POST' and is_persistent and not has_unusual_header
