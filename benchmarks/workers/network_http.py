"""Worker: load by REST and by etcd's JSON API. Arguments: URL …, the leader's first.

It uses keep-alive connections and no HTTP library, which would take more CPU time than the server.
"""

import asyncio
import json
import re
import sys
import time
from base64 import b64encode
from collections.abc import Callable
from contextlib import closing, suppress

from yarl import URL

from benchmarks.workers import load, operations

_HEAD = re.compile(
    rb'HTTP/1\.1 200 .*\r\n(?:Content-Length: (\d+)|Transfer-Encoding: chunked)', re.DOTALL
)


class Connection(asyncio.Protocol):
    """A connection that sends one request at a time."""

    def __init__(self) -> None:
        self._received = b''
        self._answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.Transport) -> None:
        self.transport = transport
        with suppress(AttributeError):  # uvloop reuses one buffer
            transport.max_size = 1 << 16  # asyncio's 256 KiB take longer to allocate than to read

    def connection_lost(self, _: Exception | None) -> None:
        if not self._answered.done():
            self._answered.set_exception(ConnectionResetError('the server closed the connection'))

    def data_received(self, data: bytes) -> None:
        self._received += data
        head, end, body = self._received.partition(b'\r\n\r\n')
        if not end or self._answered.done():
            return
        match = _HEAD.match(head)
        if match is None:
            self._answered.set_exception(ValueError(f'unexpected response: {self._received!r}'))
        elif len(body) == int(match[1]) if match[1] else body.endswith(b'\r\n0\r\n\r\n'):
            self._answered.set_result(None)

    async def send(self, request: bytes) -> None:
        """Send a request and wait for the response. Raises `ValueError` if it is an error."""
        self._received = b''
        self._answered = asyncio.get_running_loop().create_future()
        self.transport.write(request)
        await self._answered


async def connect(url: URL) -> Connection:
    loop = asyncio.get_running_loop()
    return (await loop.create_connection(Connection, url.host, url.port))[1]


def post(url: URL, path: str, parameters: dict[str, str]) -> bytes:
    body = json.dumps(parameters, separators=(',', ':'))
    head = f'POST {path} HTTP/1.1\r\nHost: {url.authority}\r\nContent-Type: application/json'
    return f'{head}\r\nContent-Length: {len(body)}\r\n\r\n{body}'.encode()


def put_by_rest(url: URL, index: int) -> bytes:
    return post(url, '/put', load.pair(index))


def put_by_json_api(url: URL, index: int) -> bytes:
    pair = {name: b64encode(text.encode()).decode() for name, text in load.pair(index).items()}
    return post(url, '/v3/kv/put', pair)


class LoadClient:
    def __init__(self, urls: list[URL]) -> None:
        self.leader, *self.others = urls

    async def rest(self, callers: int, seconds: float) -> dict:
        return await self._write(put_by_rest, callers, seconds)

    async def json_api(self, callers: int, seconds: float) -> dict:
        return await self._write(put_by_json_api, callers, seconds)

    async def _write(self, put: Callable[[URL, int], bytes], callers: int, seconds: float) -> dict:
        """Write from concurrent callers, each with a connection of its own."""
        connections = [await connect(self.leader) for _ in range(callers)]
        requests = [put(self.leader, index) for index in range(load.KEYS)]
        try:
            return await load.run_for(
                callers,
                seconds,
                lambda at: connections[at % callers].send(requests[at % load.KEYS]),
            )
        finally:
            for connection in connections:
                connection.transport.close()

    async def probe(self) -> float:
        """Retry a write on the other nodes; return the time at which one is acknowledged.

        A node may lose the writes that it forwards to the failed leader. It keeps those that arrive
        while no leader is known, so the pause between two attempts does not delay the result.
        """
        acknowledged: asyncio.Future[float] = asyncio.get_running_loop().create_future()

        async def put(url: URL) -> None:
            with suppress(OSError, ValueError):
                connection = await connect(url)
                with closing(connection.transport):
                    await connection.send(put_by_json_api(url, 0))
                if not acknowledged.done():
                    acknowledged.set_result(time.monotonic())

        attempts: set[asyncio.Task[None]] = set()
        while not acknowledged.done():
            attempts |= {asyncio.create_task(put(url)) for url in self.others}
            await asyncio.wait([acknowledged], timeout=0.02)
        for task in attempts:
            task.cancel()
        await asyncio.wait(attempts)
        return acknowledged.result()


if __name__ == '__main__':
    operations.run(operations.serve(LoadClient([*map(URL, sys.argv[1:])])))
