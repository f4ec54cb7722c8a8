"""`RawConnection`: sends HTTP and frames without the code under test, as a node or as its peer.

See `upgrade` for the request that opens a connection, and `connection` for the frames.
"""

import asyncio
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from email.message import Message as Headers
from email.parser import Parser
from struct import Struct
from typing import NamedTuple

from yarl import URL

from consensual.testing.free_ports import free_url
from tests.support.http.certificates import client_context
from tests.support.servers import stop_accepting

HEAD = Struct('>IQb')  # size, number and kind
REPLY, FAILURE, PING, PONG, CLOSE, PART = 0, -1, -2, -3, -4, -5
PART_SIZE = 28 << 10
UPGRADE = {'Connection': 'Upgrade', 'Upgrade': 'consensual/1'}
NODE_HEADERS = {'Consensual-Node': 'http://localhost:1'}
"""With this header, a node names its URL when it connects to another one."""

PATIENCE = 60.0
"""Seconds that a test waits for data at most."""


class Message(NamedTuple):
    """A message, or a frame of another kind."""

    kind: int
    number: int = 0
    data: bytes = b''


class HTTPHead(NamedTuple):
    """The first line and the headers of an HTTP request or response."""

    line: str
    headers: Headers


def frames_of(kind: int, number: int = 0, data: bytes = b'') -> bytes:
    """Return a message as one frame, or as several if it is large."""
    frame = HEAD.pack(len(data), number, kind) + data
    if len(data) <= PART_SIZE:
        return frame
    parts = [frame[start : start + PART_SIZE] for start in range(0, len(frame), PART_SIZE)]
    return b''.join(HEAD.pack(len(part), 0, PART) + part for part in parts)


class RawConnection:
    """A TCP connection. Its methods fail after `PATIENCE`."""

    def __init__(self, reader: StreamReader, writer: StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self._parts = b''  # of a large message

    def send_http(self, line: str, headers: Mapping[str, str]) -> None:
        """Send a request or a response without a body."""
        lines = [line, *(f'{name}: {value}' for name, value in headers.items())]
        self.writer.write('\r\n'.join([*lines, '', '']).encode())

    async def receive_http(self) -> HTTPHead:
        """Receive a request or a response, up to the end of its headers."""
        async with asyncio.timeout(PATIENCE):
            text = (await self.reader.readuntil(b'\r\n\r\n')).decode()
        line, _, headers = text.partition('\r\n')
        return HTTPHead(line, Parser().parsestr(headers))

    async def accept(self, headers: Mapping[str, str] | None = None) -> HTTPHead:
        """Receive a request for an upgrade, and accept it. Return the request."""
        request = await self.receive_http()
        self.send_http('HTTP/1.1 101 Switching Protocols', UPGRADE | dict(headers or {}))
        return request

    def send(self, kind: int, number: int = 0, data: bytes = b'') -> None:
        """Send a message."""
        self.writer.write(frames_of(kind, number, data))

    async def receive_frame(self) -> Message:
        """Receive one frame. Raises `IncompleteReadError` if the connection is closed."""
        async with asyncio.timeout(PATIENCE):
            size, number, kind = HEAD.unpack(await self.reader.readexactly(HEAD.size))
            return Message(kind, number, await self.reader.readexactly(size))

    async def receive(self) -> Message:
        """Receive a message, and join its parts. Answer pings before it, and ignore pongs."""
        async with asyncio.timeout(PATIENCE):  # pings could arrive forever
            return await self._receive()

    async def _receive(self) -> Message:
        while True:
            frame = await self.receive_frame()
            if frame.kind == PING:
                self.send(PONG)
            elif frame.kind not in (PART, PONG):
                return frame
            elif frame.kind == PART:
                self._parts += frame.data  # the next call continues, if a message comes in between
                size, number, kind = HEAD.unpack_from(self._parts)
                if len(self._parts) == HEAD.size + size:
                    data, self._parts = self._parts[HEAD.size :], b''
                    return Message(kind, number, data)

    async def close_reason(self) -> str:
        """Wait until the other end asks to close the connection; return the reason.

        Ignores earlier messages.
        """
        while (message := await self.receive()).kind != CLOSE:
            pass
        self.writer.close()
        return message.data.decode()


@asynccontextmanager
async def tcp_connection_to(url: URL) -> AsyncIterator[RawConnection]:
    """Connect to the host of a URL, without an HTTP request. For https, see `certificates`."""
    context = client_context() if url.scheme == 'https' else None
    reader, writer = await asyncio.open_connection(url.host, url.port, ssl=context)
    try:
        yield RawConnection(reader, writer)
    finally:
        writer.transport.abort()


@asynccontextmanager
async def connection_to(
    url: URL, headers: Mapping[str, str] = NODE_HEADERS
) -> AsyncIterator[RawConnection]:
    """Open a connection for frames by a request for a URL, with further headers."""
    async with tcp_connection_to(url) as connection:
        connection.send_http(
            f'GET {url.path} HTTP/1.1', {'Host': url.authority, **UPGRADE, **headers}
        )
        response = await connection.receive_http()
        assert '101' in response.line, response.line
        yield connection


@asynccontextmanager
async def fake_server(
    serve: Callable[[RawConnection], Awaitable[None]], url: URL | None = None
) -> AsyncIterator[URL]:
    """Listen in place of a node; yield the URL.

    serve: called with each TCP connection, which is closed afterwards.
    """
    url, tasks = url or free_url(), set()

    async def run(reader: StreamReader, writer: StreamWriter) -> None:
        tasks.add(asyncio.current_task())
        try:
            with suppress(ConnectionError, asyncio.IncompleteReadError):
                await serve(RawConnection(reader, writer))
                writer.close()
                await writer.wait_closed()
        finally:
            writer.transport.abort()

    server = await asyncio.start_server(run, url.host, url.port)
    try:
        yield url
    finally:
        await stop_accepting(server.sockets)
        server.close()
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
