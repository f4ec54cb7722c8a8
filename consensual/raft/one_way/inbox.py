"""Brings packets from any thread to the event loop, in bounded memory."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from threading import Lock, get_ident

MAX_INBOX_SIZE = 32 << 20
"""Maximum memory of the packets that wait for the event loop, in bytes."""

PACKET_OVERHEAD = 100
"""Bytes that are counted for the bookkeeping of each packet."""

BATCH_LENGTH = 64
"""Maximum number of packets that are handled in one iteration of the event loop."""


class Inbox:
    """A queue of packets. Create it on the event loop, where it then runs its callbacks.

    on_packet: called with each packet, never from inside `put`.
    on_overflow: called after packets were dropped because the queue was full.
    """

    def __init__(self, on_packet: Callable[[bytes], None], on_overflow: Callable[[], None]) -> None:
        self._on_packet = on_packet
        self._on_overflow = on_overflow
        self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self._context = copy_context()  # the node must not inherit the context of `put`'s caller
        self._lock = Lock()  # guards the fields below
        self._packets: deque[bytes] = deque()
        self._memory = 0
        self._has_overflowed = False
        self._is_scheduled = False

    def put(self, data: bytes | str) -> None:
        """Queue a packet, or drop it if the queue is full. Raises `TypeError` for other types."""
        packet = _to_bytes(data)
        cost = len(packet) + PACKET_OVERHEAD
        with self._lock:
            if self._memory + cost > MAX_INBOX_SIZE:
                self._has_overflowed = True
            else:
                self._packets.append(packet)
                self._memory += cost
            if self._is_scheduled:
                return
            self._is_scheduled = True
        with suppress(RuntimeError):  # the loop was closed, but the channel's thread still runs
            if get_ident() == self._thread:  # saves the system calls that wake the loop
                self._loop.call_soon(self._handle_batch, context=self._context)
            else:
                self._loop.call_soon_threadsafe(self._handle_batch, context=self._context)

    def _handle_batch(self) -> None:
        with self._lock:
            batch = [self._packets.popleft() for _ in range(min(len(self._packets), BATCH_LENGTH))]
            self._memory -= sum(map(len, batch)) + len(batch) * PACKET_OVERHEAD
            has_overflowed, self._has_overflowed = self._has_overflowed, False
            self._is_scheduled = bool(self._packets)
            if self._is_scheduled:
                self._loop.call_soon(self._handle_batch)
        if has_overflowed:
            self._on_overflow()
        for packet in batch:
            self._on_packet(packet)


def _to_bytes(data: object) -> bytes:
    if isinstance(data, str):
        return data.encode(errors='replace')
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(
        f'a packet must be bytes or str, not {type(data).__name__}: wait until a packet arrives, '
        'and hand over only the data that write() was given'
    )
