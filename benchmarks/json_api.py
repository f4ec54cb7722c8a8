"""Load on etcd's JSON API, which consensual has too: keep-alive connections and no HTTP library.

A client with an HTTP library takes more processor time than the server, and would be measured.
"""

import asyncio
import re
from base64 import b64encode

import load
from yarl import URL

_HEAD = re.compile(
    rb'HTTP/1\.1 200 .*\r\n(?:Content-Length: (\d+)|Transfer-Encoding: chunked)', re.DOTALL
)


class Connection(asyncio.Protocol):
    """A connection that sends one request at a time."""

    def __init__(self) -> None:
        self._received = b''
        self._answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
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


def put_request(url: URL, index: int) -> bytes:
    """Return the request that writes the pair with that number."""
    key, value = (b64encode(text.encode()).decode() for text in load.pair(index).values())
    body = f'{{"key":"{key}","value":"{value}"}}'
    head = f'POST /v3/kv/put HTTP/1.1\r\nHost: {url.host}:{url.port}\r\nContent-Length: {len(body)}'
    return f'{head}\r\n\r\n{body}'.encode()


async def write(address: str, callers: int, seconds: float) -> dict:
    """Write from concurrent callers, each with a connection of its own; see `load.run_for`."""
    url = URL(address)
    loop = asyncio.get_running_loop()
    opened = [await loop.create_connection(Connection, url.host, url.port) for _ in range(callers)]
    connections = [connection for _, connection in opened]
    requests = [put_request(url, index) for index in range(load.KEYS)]

    async def put(index: int) -> None:
        await connections[index % callers].send(requests[index % load.KEYS])

    try:
        return await load.run_for(callers, seconds, put)
    finally:
        for connection in connections:
            connection.transport.close()
