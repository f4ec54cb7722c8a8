"""What the programs have in common: their settings, and the lines by which they report."""

import asyncio
import socket
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from time import monotonic

from aiohttp import ClientError

from consensual.raft.errors import ConsensualError

OBJECT_PORT, STORE_PORT = 8000, 8001
TOKEN = 'melon'  # noqa: S105 - of these tests only

BUSY_JOBS = 40
"""More than the threads of asyncio's default pool, so that some jobs always wait for a thread."""

RETRY_DELAY = 0.05


def report(*words: object) -> None:
    """Print a line at once, so that a killed process leaves no part of a line."""
    sys.stdout.write(' '.join(map(str, ('@', *words))) + '\n')
    sys.stdout.flush()


async def keep_threads_busy() -> None:
    """Fill asyncio's default thread pool with lookups of a name, which no server answers."""

    async def look_up_repeatedly() -> None:
        while True:
            with suppress(OSError):
                await asyncio.to_thread(socket.getaddrinfo, 'database.test', 5432)
            await asyncio.sleep(RETRY_DELAY)

    await asyncio.gather(*(look_up_repeatedly() for _ in range(BUSY_JOBS)))


class Writer:
    """Writes numbers one after another, and reports which were acknowledged.

    kind: the kind of client.
    name: that of the writer, which no other one has.
    """

    def __init__(self, kind: str, name: str) -> None:
        self.kind = kind
        self.name = name
        self._number = 0

    def __repr__(self) -> str:
        return f'Writer({self.kind}, {self.name})'

    async def write(self, send: Callable[[str, int], Awaitable[object]]) -> None:
        """Write the next number. If its outcome is unknown, go on with the one after it."""
        begun = monotonic()
        while True:
            self._number += 1
            try:
                await send(self.name, self._number)
            except (ConsensualError, ClientError, TimeoutError) as error:
                report('unknown', self.kind, self.name, self._number, repr(error))
                await asyncio.sleep(RETRY_DELAY)
            else:
                return report('written', self.kind, self.name, self._number, begun, monotonic())
