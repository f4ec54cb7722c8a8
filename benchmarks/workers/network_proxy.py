"""Worker: a TCP proxy on loopback that delays all data.

It loses nothing, and does not limit the bandwidth. It does not run on Windows.
"""

import asyncio
from asyncio import StreamReader, StreamWriter
from contextlib import closing, suppress
from functools import partial
from select import select
from selectors import DefaultSelector, SelectorKey
from time import monotonic

from benchmarks.workers import operations

HOST = '127.0.0.1'


async def forward(reader: StreamReader, writer: StreamWriter, delay: float) -> None:
    """Copy one direction of a connection. Its end is delayed like the data."""
    in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    async def read() -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 20):
                in_flight.put_nowait((monotonic() + delay, data))
        in_flight.put_nowait((monotonic() + delay, b''))

    async def write() -> None:
        with closing(writer):
            while True:
                due, data = await in_flight.get()
                await asyncio.sleep(due - monotonic())
                if not data or writer.is_closing():
                    return
                writer.write(data)

    await asyncio.gather(read(), write())


async def relay(target: int, delay: float, reader: StreamReader, writer: StreamWriter) -> None:
    with closing(writer), suppress(OSError):  # the target may not be running
        target_reader, target_writer = await asyncio.open_connection(HOST, target)
        await asyncio.gather(
            forward(reader, target_writer, delay), forward(target_reader, writer, delay)
        )


class Proxy:
    def __init__(self) -> None:
        self.servers: list[asyncio.Server] = []

    async def listen(self, port: int, target: int, delay: float) -> None:
        """Forward a port to the target port, with a delay in seconds in each direction."""
        self.servers.append(await asyncio.start_server(partial(relay, target, delay), HOST, port))


class PreciseSelector(DefaultSelector):
    """Waits with `select`, because epoll and uvloop round each timeout to milliseconds."""

    def select(self, timeout: float | None = None) -> list[tuple[SelectorKey, int]]:
        select([self], [], [], timeout)
        return super().select(0)


if __name__ == '__main__':
    loop = asyncio.SelectorEventLoop(PreciseSelector())
    loop.run_until_complete(operations.serve(Proxy()))
