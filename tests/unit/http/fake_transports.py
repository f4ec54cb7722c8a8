"""`FakeTransport`: the end of a connection in memory, for a protocol of asyncio."""

import asyncio
from typing import Any


class FakeTransport:
    """Keeps what its protocol sends.

    protocol: receives events. A server that upgrades a connection replaces it.
    sent: the data that the other end has received.
    is_blocked: whether the other end does not read. See `block`.
    is_reading: whether the protocol wants to receive data.
    was_aborted: whether the protocol has aborted the connection.
    """

    def __init__(self, protocol: Any = None) -> None:
        self.protocol = protocol
        self.sent = bytearray()
        self.is_blocked = False
        self.is_reading = True
        self.was_aborted = False
        self._loop = asyncio.get_running_loop()
        self._unsent = bytearray()
        self._high_water = 1 << 16
        self._is_closing = False

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def get_extra_info(self, _: str) -> None:
        """Return None, as there is no socket."""

    def set_write_buffer_limits(self, high: int) -> None:
        self._high_water = high

    def get_write_buffer_size(self) -> int:
        return len(self._unsent)

    def write(self, data: bytes) -> None:
        assert not self._is_closing, 'asyncio logs warnings about data for a closed transport'
        if not self.is_blocked:
            self.sent += data
            return
        was_full = len(self._unsent) > self._high_water
        self._unsent += data
        if len(self._unsent) > self._high_water and not was_full:
            self.protocol.pause_writing()

    def read_blocked(self, size: int) -> None:
        """Let the other end read that many bytes, and then stop again."""
        self.sent += self._unsent[:size]
        del self._unsent[:size]

    def unblock(self) -> None:
        """Let the other end read all data."""
        was_full = len(self._unsent) > self._high_water
        self.is_blocked = False
        self.sent += self._unsent
        self._unsent.clear()
        if was_full:
            self.protocol.resume_writing()

    def pause_reading(self) -> None:
        self.is_reading = False

    def resume_reading(self) -> None:
        self.is_reading = True

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        assert not self._is_closing, 'a TLS transport of asyncio breaks if it is closed twice'
        self._is_closing = True
        self._loop.call_soon(self.protocol.connection_lost, None)

    def abort(self) -> None:
        if not self._is_closing:
            self.was_aborted = True
            self.close()
