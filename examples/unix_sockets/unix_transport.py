"""A custom transport: nodes on one host communicate by Unix sockets, one connection per message.

unix://n1/run/n1.sock is node n1 at /run/n1.sock. The folder's permissions control the access.
"""

import asyncio
import json
from contextlib import closing, suppress

from yarl import URL

from consensual import raft


async def call(path: str, request: bytes) -> bytes:
    reader, writer = await asyncio.open_unix_connection(path)
    with closing(writer):  # also when the node cancels the call after a timeout
        writer.write(request)
        writer.write_eof()
        return await reader.read()


class UnixSender(raft.Sender):
    urls = ()  # the node assigns the URLs of its peers

    async def send(self, *, kind: raft.MessageKind, message: object, url: URL) -> object:
        if url not in self.urls:
            raise raft.ReceiverUnavailable(f'{url} is not a known peer')
        try:
            return json.loads(await call(url.path, json.dumps([kind, message]).encode()))
        except (OSError, ValueError) as error:  # ValueError: the reply is empty
            raise raft.ReceiverUnavailable(f'the call to {url} failed: {error}') from error


class UnixReceiver(raft.Receiver):
    def __init__(self, node: raft.Endpoint) -> None:
        self._node = node
        self._server: asyncio.Server | None = None

    @property
    def is_running(self) -> bool:
        return self._server is not None

    async def start(self) -> None:
        path = self._node.url.path
        with suppress(ConnectionRefusedError, FileNotFoundError):  # no receiver is running
            await call(path, b'')
            raise (RuntimeError if self.is_running else OSError)(f'{path} is already in use')
        self._server = await asyncio.start_unix_server(self._handle, path)

    async def stop(self) -> None:
        if self._server is not None:
            self._server.close()
            self._server = None

    async def _handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(raft.ConsensualError, OSError, ValueError):  # no reply
            kind, message = json.loads(await reader.read())
            if self.is_running:  # closing the server leaves its connections open
                reply = await self._node.receive(kind=raft.MessageKind(kind), message=message)
                writer.write(json.dumps(reply).encode())
