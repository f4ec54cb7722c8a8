"""Sends the messages of a node to the route of fastapi_receiver.py."""

import json
from io import BytesIO

from aiohttp import ClientError, ClientSession, TCPConnector
from yarl import URL

from consensual import raft


class RouteSender(raft.Sender):
    urls = ()  # the node assigns the URLs of its peers

    def __init__(self, secret: str) -> None:
        self._session = ClientSession(
            connector=TCPConnector(limit=0),  # or a silent peer could take all connections
            headers={'Authorization': f'Bearer {secret}'},  # only https hides it on the network
            raise_for_status=True,
        )

    async def send(self, *, kind: raft.MessageKind, message: object, url: URL) -> object:
        if url not in self.urls:
            raise raft.ReceiverUnavailable(f'{url} is not a known peer')
        body = json.dumps([kind, message]).encode()
        try:
            async with self._session.post(url / 'raft', data=BytesIO(body)) as response:
                return await response.json()
        except (ClientError, OSError, ValueError) as error:
            raise raft.ReceiverUnavailable(f'the call to {url} failed: {error}') from error

    async def aclose(self) -> None:
        await self._session.close()
