"""The memory limits that all routes of a node share, chiefly the limit on unread responses.

Without this limit, a few clients could exhaust a node's memory by requesting a lot of data and
never reading it.
"""

from asyncio import sleep
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from time import monotonic
from typing import Protocol
from weakref import WeakKeyDictionary, WeakSet

from aiohttp import web
from aiohttp.abc import AbstractStreamWriter
from aiohttp.payload import Payload
from msgspec import Struct

from consensual import raft
from consensual._host.memory_plan import AMPLE_MEMORY, RESPONSE_DIVISOR, MemoryPlan
from consensual._host.resources import measure_memory_use
from consensual._net.budgets import Budgets
from consensual._net.refusals import Refusals
from consensual.raft.errors import Overloaded

TOTAL_LIMIT = AMPLE_MEMORY.responses
"""Maximum total size of unsent responses, in bytes. A single response counts as at most half of the
limit, so that even a response above the limit can be sent."""

CRITICAL_FACTOR = 4
"""Unsent responses become critical at this multiple of their share of the memory. By default, they
then take up half of the node's memory."""

STALL_TIMEOUT = 5.0
"""Seconds without progress after which a client is disconnected, if other responses need room."""

MEASURE_INTERVAL = 0.1
"""Minimum seconds between two measurements of the unsent bytes, which are slow for many clients."""

CHUNK_SIZE = 1 << 16
"""Bytes. A larger HTTP body is sent in chunks of this size, and counts towards the limit. A smaller
body fits into the buffers of the connection."""


class Reader(Protocol):
    """Holds data that a client has yet to read: a `Connection`, or an HTTP response body.

    unsent: the number of bytes waiting to be sent.
    """

    @property
    def unsent(self) -> int: ...

    def abort(self) -> None:
        """Close the connection immediately."""


class _Progress(Struct):
    """How much of its responses a `Reader` has sent.

    added: the size of its responses, in bytes.
    taken: how many of these bytes were sent when they were last measured.
    since: when `taken` last grew, or when the reader was added.
    """

    since: float
    added: int = 0
    taken: int = 0


class RouteLimits:
    """Counts the responses of one node that clients have not read yet.

    limit: the maximum total size of unread responses, in bytes. Default: `MemoryPlan.responses`.
    clock: returns a monotonic time in seconds, to detect stalled clients.

    budgets, refusals: the node's memory budgets for requests, and its refusal counters. They live
        here because all routes share this object. If `limit` is given, the budgets have fixed sizes
        instead of scaling with the node's memory.
    """

    def __init__(self, limit: int | None = None, *, clock: Callable[[], float] = monotonic) -> None:
        memory = measure_memory_use() if limit is None else None
        plan = AMPLE_MEMORY if memory is None else MemoryPlan(memory.limit)
        self.refusals = Refusals(clock)
        self.budgets = Budgets(plan.request_unit, self.refusals)
        self._limit = plan.responses if limit is None else limit
        # Not a multiple of `plan.responses`, which is capped however much memory the node has.
        self._critical_size = CRITICAL_FACTOR * (limit or plan.limit // RESPONSE_DIVISOR)
        self._clock = clock
        self._readers: WeakKeyDictionary[Reader, _Progress] = WeakKeyDictionary()
        self._reserved = 0
        self._total = 0  # as last measured, plus all that was added since
        self._measured_at = -inf

    def check(self, name: str) -> 'Iterator[raft.Problem | raft.Gauge]':
        """Yield the limits' metrics and problems for `Node.add_check`. `name` is the node id."""
        yield raft.Gauge('request_memory_bytes', self.budgets.used)
        yield raft.Gauge('waiting_requests', self.budgets.waiting)
        yield from self.refusals.check(name)

    @property
    def is_critical(self) -> bool:
        """Whether responses that could not be refused are about to exhaust the node's memory."""
        if self._total > self._critical_size:
            self._measure()
        return self._total > self._critical_size

    def has_room(self, size: int) -> bool:
        """Return whether another response of `size` bytes fits within the limit."""
        if self._total + self._capped_size(size) > self._limit:
            self._measure()
        return self._total + self._capped_size(size) <= self._limit

    def check_room(self, size: int) -> None:
        """Raise `Overloaded` if there is no room for `size` bytes. Up to `CHUNK_SIZE` always fit.

        Call this only if the request changed nothing, because the error tells the client to retry.
        """
        if size > CHUNK_SIZE and not self.has_room(size):
            self.refusals.add('responses')
            raise Overloaded(
                'too many responses from this node are waiting for clients to read them: retry '
                'later, request less data, or use another node'
            )

    @contextmanager
    def reserve(self, size: int) -> Iterator[None]:
        """Reserve memory while a response is encoded. Raises `Overloaded` as `check_room` does."""
        self.check_room(size)
        counted = self._capped_size(size)
        self._reserved += counted
        self._total += counted
        try:
            yield
        finally:
            self._reserved -= counted
            self._total -= counted

    def add(self, reader: Reader, size: int) -> None:
        """Count a response of `size` bytes. Above the limit, disconnect stalled clients."""
        progress = self._readers.get(reader)
        if progress is None:
            progress = self._readers[reader] = _Progress(self._clock())
        progress.added += size
        self._total += self._capped_size(size)
        if self._total > self._limit:
            self._measure()

    def send(self, request: web.BaseRequest, response: web.StreamResponse) -> web.StreamResponse:
        """Return the response. If its body is large, it is counted, and sent in chunks."""
        if isinstance(response, web.Response) and isinstance(response.body, bytes):
            size = len(response.body)
            if size > CHUNK_SIZE:
                chunks = iter([response.body])
                response.body = body = _Body(chunks, size, request, response.content_type)
                self.add(body, size)
        return response

    def send_json(
        self, request: web.BaseRequest, chunks: Iterator[bytes], size: int
    ) -> web.Response:
        """Return a response that streams the chunks, and count its `size` bytes as unread."""
        body = _Body(chunks, size, request, 'application/json')
        self.add(body, size)
        return web.Response(body=body, content_type='application/json')

    def _capped_size(self, size: int) -> int:
        return min(size, self._limit // 2)

    def _measure(self) -> None:
        """Set the total to what is really unsent. Disconnect clients that make no progress."""
        now = self._clock()
        if now - self._measured_at < MEASURE_INTERVAL:
            return
        self._measured_at = now
        self._total = self._reserved
        for reader, progress in [*self._readers.items()]:
            unsent = reader.unsent
            taken = progress.added - unsent
            if taken > progress.taken:
                progress.taken = taken
                progress.since = now
            if not unsent:
                del self._readers[reader]
            elif now - progress.since >= STALL_TIMEOUT:
                del self._readers[reader]
                self.refusals.add('responses')
                reader.abort()
            else:
                self._total += self._capped_size(unsent)


class _Body(Payload):
    """The body of a response, which is sent in chunks.

    aiohttp would copy all of it into the buffer of the connection at once.
    """

    def __init__(
        self, chunks: Iterator[bytes], size: int, request: web.BaseRequest, content_type: str
    ) -> None:
        super().__init__(chunks, content_type=content_type)
        self._chunks = chunks
        self._size = self._remaining = size
        self._request = request

    def decode(self, encoding: str = 'utf-8', errors: str = 'strict') -> str:
        """Return the body as text, before it is sent."""
        data = b''.join(self._chunks)
        self._chunks = iter([data])
        return data.decode(encoding, errors)

    @property
    def unsent(self) -> int:
        """The number of bytes that the client's connection has not taken yet."""
        transport = self._request.transport
        if transport is None or transport.is_closing():
            return 0
        return self._remaining + transport.get_write_buffer_size()

    def abort(self) -> None:
        """Close the connection."""
        if self._request.transport is not None:
            self._request.transport.abort()

    async def write(self, writer: AbstractStreamWriter) -> None:
        """Send the body."""
        for piece in self._chunks:
            data = memoryview(piece)
            for start in range(0, len(data), CHUNK_SIZE):
                chunk = data[start : start + CHUNK_SIZE]
                await writer.write(chunk)
                self._remaining -= len(chunk)
                await sleep(0)  # let other tasks run: `write` does not yield on a fast connection


_busy_nodes: 'WeakSet[raft.Node]' = WeakSet()
"""The nodes that are making or sending a backup, for `GET /backup` or for etcd's API."""


def reserve_backup(node: 'raft.Node') -> Callable[[], None]:
    """Reserve the node for one backup; return the function that ends the reservation.

    A node makes only one backup at a time, because each one captures the whole state. Raises
    `Overloaded` if another backup is in progress.
    """
    if node in _busy_nodes:
        raise Overloaded('this node is already sending a backup: retry later, or use another node')
    _busy_nodes.add(node)
    return lambda: _busy_nodes.discard(node)
