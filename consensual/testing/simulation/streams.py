"""`StreamEnd`: one end of a simulated TCP connection, as a transport of asyncio.

Unlike a message between nodes, data is never lost or reordered. It is late instead, until a side
gives up. Send buffers never fill.
"""

# ruff: noqa: SLF001 - the two ends of a connection use each other

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from consensual.testing.simulation.environment import Environment
from consensual.testing.simulation.network import RETRANSMISSION_DELAY
from consensual.testing.simulation.process import Process


class StreamEnd(asyncio.Transport):
    """Sends to the other end over a link of the network. Use `open_stream` to create a pair."""

    peer: 'StreamEnd'

    def __init__(self, world: Environment, process: Process, target: str) -> None:
        super().__init__()
        self._timeline = world.timeline
        self._network = world.network
        self._process = process
        self._link = process.name, target
        self._protocol: asyncio.Protocol | None = None
        self._is_closed = False
        # What is on its way, in order: the earliest arrival, and what then runs at the other end.
        self._in_flight: deque[tuple[float, Callable[[], object]]] = deque()
        self._idle_at = 0.0  # when a slow link has sent all that was written
        self.closed = process.create_future()
        process.on_kill[self.close] = None  # the kernel closes the sockets of a killed process

    def attach(self, protocol: asyncio.Protocol) -> None:
        """Pass the connection to a protocol. The other end must not have written yet."""
        self._protocol = protocol
        protocol.connection_made(self)
        if self._is_closed:
            self._process.call_soon(protocol.connection_lost, None)

    def send(self, deliver: Callable[[], object], size: int = 0) -> None:
        """Call `deliver` in the process of the other end, when `size` bytes have arrived there."""
        sending, latency = self._network.sample_stream_times(self._link, size)
        self._idle_at = max(self._idle_at, self._timeline.now) + sending
        self._in_flight.append((self._idle_at + latency, deliver))
        if len(self._in_flight) == 1:
            self._timeline.call_at(self._idle_at + latency, self._carry)

    def _carry(self) -> None:
        if self._network.is_refusing(self._link):
            self._disconnect()
            self.peer._disconnect()
        if self.peer.is_closing():
            self._in_flight.clear()
            return
        if self._network.sample_loss(self._link):
            self._timeline.call_later(RETRANSMISSION_DELAY, self._carry)
            return
        while self._in_flight and self._in_flight[0][0] <= self._timeline.now:
            self.peer._process.call_soon(self._in_flight.popleft()[1])
        if self._in_flight:
            self._timeline.call_at(self._in_flight[0][0], self._carry)

    def _receive(self, data: bytes) -> None:
        if self._protocol is not None and not self._is_closed:
            self._protocol.data_received(data)

    def _disconnect(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        del self._process.on_kill[self.close]
        self.closed.set_result(None)
        if self._protocol is not None:
            self._process.call_soon(self._protocol.connection_lost, None)

    # methods of asyncio.Transport

    def write(self, data: Any) -> None:
        """Send data, unless this end is closed."""
        if not self._is_closed:
            self.send(partial(self.peer._receive, bytes(data)), len(data))

    def close(self) -> None:
        """Close this end. The other end gets what was written before, and then closes, too."""
        if not self._is_closed:
            self.send(self.peer._disconnect)
            self._disconnect()

    def abort(self) -> None:
        """Close this end. As in asyncio, what the kernel has taken may still arrive."""
        self.close()

    def is_closing(self) -> bool:
        """Return whether this end is closed."""
        return self._is_closed

    def get_write_buffer_size(self) -> int:
        """Return 0: the kernel takes all data."""
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing: there is no buffer."""

    def pause_reading(self) -> None:
        """Do nothing: flow control is not simulated."""

    def resume_reading(self) -> None:
        """Do nothing: flow control is not simulated."""


def open_stream(world: Environment, one: Process, other: Process) -> tuple[StreamEnd, StreamEnd]:
    """Return the ends of a new connection between two processes."""
    near = StreamEnd(world, one, other.name)
    far = StreamEnd(world, other, one.name)
    near.peer = far
    far.peer = near
    return near, far
