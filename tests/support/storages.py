"""Storages in memory that a test can make slow, or make fail."""

import asyncio
from typing import Any

from consensual.raft import Write
from consensual.storage import MemoryStorage


class Gate:
    """Delays writes, or makes them fail. Pass it to a storage: `MemoryStorage(durable_after=gate)`.

    open: each write waits until this is set. It is set at first.
    error: raised by each write after it has waited, unless None.
    """

    def __init__(self) -> None:
        self.open = asyncio.Event()
        self.open.set()
        self.error: Exception | None = None

    async def __call__(self) -> None:
        await self.open.wait()
        if self.error is not None:
            raise self.error


class FaultyStorage(MemoryStorage):
    """A MemoryStorage with delays and errors, which a test can change at any time.

    load_delay, write_delay: seconds that each call takes. With a delay, the call returns an
        awaitable; without one, it does everything at once.
    load_error, write_error: raised instead of loading or writing, unless None. If there is a delay,
        the awaitable raises it, not the call.
    snapshot_error: raised instead of a write that contains a snapshot, unless None.
    writes, closes: how often `write()` and `close()` were called.
    """

    def __init__(self, *, load_delay: float = 0.0, write_delay: float = 0.0) -> None:
        super().__init__()
        self.load_delay, self.write_delay = load_delay, write_delay
        self.load_error: BaseException | None = None
        self.write_error: BaseException | None = None
        self.snapshot_error: BaseException | None = None
        self.writes = self.closes = 0

    def load(self) -> Any:
        """Return the data, or an awaitable of them if there is a delay."""
        return self._load_late() if self.load_delay else self._load_now()

    def write(self, write: Write) -> Any:
        """Apply the write, or return an awaitable that does so if there is a delay."""
        self.writes += 1
        return self._write_late(write) if self.write_delay else self._write_now(write)

    def close(self) -> None:
        """Count the call and close the storage."""
        self.closes += 1
        super().close()

    def _load_now(self) -> Any:
        if self.load_error is not None:
            raise self.load_error
        return super().load()

    async def _load_late(self) -> Any:
        await asyncio.sleep(self.load_delay)
        return self._load_now()

    def _write_now(self, write: Write) -> None:
        error = self.write_error or (self.snapshot_error if write.snapshot is not None else None)
        if error is not None:
            raise error
        super().write(write)

    async def _write_late(self, write: Write) -> None:
        await asyncio.sleep(self.write_delay)
        self._write_now(write)
