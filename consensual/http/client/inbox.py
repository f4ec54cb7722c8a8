"""Gives the messages of all clients a bounded share of each iteration of a node's event loop.

A command takes about 16 µs to decode and admit. If 40 clients send 2,000 each, a leader that
handled them as they arrive would send no heartbeat for over a second, and be deposed.

Messages are handled immediately until a time slice is used up. Later messages wait in the `Inbox`
of their connection, in order. The inboxes are then served round-robin, for one slice in each
iteration.
"""

from asyncio import get_running_loop
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from consensual._net.budgets import Claim
from consensual._net.framing import Connection, InvalidFrame

SLICE_TIME = 0.005
"""Seconds of handling messages after which a slice ends."""

SLICE_REQUESTS = 512
"""Maximum requests in a slice. Requests cause later work, which `SLICE_TIME` does not cover."""

INBOX_LIMIT = 1 << 17
"""Backpressure: a connection is not read while its inbox holds more than this many bytes.

A client's full window of small commands fits. The node cannot tell how long a request has waited in
the kernel's buffer, so it could refuse such a request too late.
"""

MESSAGE_OVERHEAD = 128
"""Approximate bytes of memory that a waiting message needs in addition to its data."""


class _Message(NamedTuple):
    data: bytes
    arrived_at: float
    claim: Claim | None


class Inbox:
    """The queue of one connection's messages that have not been handled yet.

    handle: takes a message and the seconds for which it has waited. Returns the number of its
        requests, or raises `InvalidFrame`.
    """

    def __init__(self, connection: Connection, handle: Callable[[bytes, float], int]) -> None:
        self.handle = handle
        self._connection = connection
        self._messages: deque[_Message] = deque()
        self._size = 0

    def __len__(self) -> int:
        return len(self._messages)

    def add(self, data: bytes) -> None:
        """Queue the message that the connection has just received."""
        claim = self._connection.take_claim()
        self._messages.append(_Message(data, get_running_loop().time(), claim))
        self._add_size(len(data) + MESSAGE_OVERHEAD)

    def handle_next(self) -> int:
        """Handle the oldest message if the connection is open; return its number of requests."""
        message = self._messages.popleft()
        self._add_size(-len(message.data) - MESSAGE_OVERHEAD)
        if message.claim is not None:
            message.claim.release()
        if not self._connection.is_open:
            return 0
        try:
            return self.handle(message.data, get_running_loop().time() - message.arrived_at)
        except InvalidFrame as error:
            self._connection.reject(error)
            return 0
        except BaseException:
            self._connection.abort()  # as asyncio does if the message is handled immediately
            raise

    def _add_size(self, size: int) -> None:
        self._size += size
        self._connection.set_paused(is_paused=self._size > INBOX_LIMIT)


class Inboxes:
    """Decides when the messages of the clients of one node are handled.

    clock: returns the time in seconds, to measure how long handling takes; see `QueryBudget`.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._waiting: deque[Inbox] = deque()  # all non-empty inboxes, in round-robin order
        # If true, `_run_slice` is scheduled. If false, all inboxes are empty.
        self._is_slice_over = False
        self._seconds = 0.0
        self._requests = 0

    def receive(self, inbox: Inbox, data: bytes) -> None:
        """Handle a message now, or queue it if the slice is used up. Raises `InvalidFrame`."""
        if self._is_slice_over:
            if not inbox:
                self._waiting.append(inbox)
            inbox.add(data)
            return
        began_at = self._clock()
        self._charge(inbox.handle(data, 0.0), began_at)

    def _charge(self, requests: int, began_at: float) -> None:
        self._requests += requests
        self._seconds += self._clock() - began_at
        if self._requests >= SLICE_REQUESTS or self._seconds >= SLICE_TIME:
            self._is_slice_over = True
            get_running_loop().call_soon(self._run_slice)

    def _run_slice(self) -> None:
        self._is_slice_over = False
        self._seconds = 0.0
        self._requests = 0
        while self._waiting and not self._is_slice_over:
            inbox = self._waiting.popleft()
            if len(inbox) > 1:
                self._waiting.append(inbox)
            began_at = self._clock()
            # If the handler raises, end the slice, so that the next one is scheduled for the other
            # inboxes.
            requests = SLICE_REQUESTS
            try:
                requests = inbox.handle_next()
            finally:
                self._charge(requests, began_at)
