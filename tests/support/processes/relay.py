"""`Relay`: a TCP relay between a node and its peers and clients, which can disturb connections."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from random import Random

from yarl import URL


class Relay:
    """Forwards connections from a URL to a local port.

    delays: the shortest and the longest delay in each direction, in seconds.
    bandwidth: bytes per second for each connection and direction; None for no limit.
    """

    def __init__(self, url: URL, port: int, delays: tuple[float, float], random: Random) -> None:
        self.url = url
        self.port = port
        self.delays = delays
        self.bandwidth: float | None = None
        self.random = random
        self.tasks: set[asyncio.Task[None]] = set()
        self.silent: set[asyncio.Task[None]] = set()

    def __repr__(self) -> str:
        return f'Relay({self.url} to {self.port})'

    def cut(self) -> None:
        """Close all present connections, also in the middle of a message."""
        for task in self.tasks:
            task.cancel()

    def silence(self) -> None:
        """Forward nothing on the present connections any more, not even their end (half-open)."""
        self.silent |= self.tasks

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            target = await asyncio.open_connection('127.0.0.1', self.port)
            for source, sink in ((reader, target[1]), (target[0], writer)):
                task = asyncio.create_task(self.forward(source, sink))
                self.tasks.add(task)
                task.add_done_callback(self.tasks.discard)
            return
        writer.close()

    async def forward(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        """Forward data in one direction, in order, until the connection ends."""
        loop = asyncio.get_running_loop()
        delayed: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def receive() -> None:
            with suppress(OSError):
                while data := await source.read(1 << 16):
                    delayed.put_nowait((loop.time() + self.random.uniform(*self.delays), data))
            delayed.put_nowait((loop.time(), b''))  # the end of the connection

        receiving = asyncio.create_task(receive())
        try:
            with suppress(OSError):
                while True:
                    due, data = await delayed.get()
                    await asyncio.sleep(due - loop.time())
                    if asyncio.current_task() in self.silent:
                        continue
                    if not data:
                        break
                    if self.bandwidth is not None:
                        await asyncio.sleep(len(data) / self.bandwidth)
                    sink.write(data)
                    await sink.drain()
        finally:
            receiving.cancel()
            sink.close()


@asynccontextmanager
async def running_relays(relays: list[Relay]) -> AsyncIterator[None]:
    """Run these relays during the block."""
    servers = [
        await asyncio.start_server(relay.serve, '127.0.0.1', relay.url.port) for relay in relays
    ]
    try:
        yield
    finally:
        for server in servers:
            server.close()
        for relay in relays:
            for task in relay.tasks:
                task.cancel()
            await asyncio.gather(*relay.tasks, return_exceptions=True)


async def main(url: str, port: str) -> None:
    """`python relay.py URL PORT`: forward without a delay, until the process is killed."""
    async with running_relays([Relay(URL(url), int(port), (0, 0), Random(0))]):
        await asyncio.Event().wait()


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))
