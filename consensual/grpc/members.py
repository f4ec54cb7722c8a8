"""The gRPC addresses of the members, for `etcdctl member list` and for clients that follow it.

The configuration of the cluster has only the URL of each node. So a node asks the others for their
gRPC ports, which `GET /version` reports.
"""

import ssl
from asyncio import Task, create_task, gather, shield
from contextlib import suppress
from typing import Any, Optional

import msgspec
from aiohttp import ClientError, ClientSession, ClientTimeout, TCPConnector
from yarl import URL

from consensual import raft
from consensual.http.etcd import EtcdApi
from consensual.http.name_lookup import Resolver

TIMEOUT = 1.0
"""Seconds to wait for a member. After that, its last known port is used."""

ANSWER_LIMIT = 1 << 12
"""Largest number of bytes that are read of a response to `GET /version`."""


class _Version(msgspec.Struct):
    grpc_port: Optional[int] = None


class Members:
    """Lists the members with their gRPC addresses.

    context: the TLS settings for connections to other nodes, or None.
    """

    def __init__(self, node: 'raft.Node', api: EtcdApi, context: Optional[ssl.SSLContext]) -> None:
        self._node = node
        self._api = api
        self._context = context
        self._ports: dict[URL, Optional[int]] = {}
        self._asking: Optional[Task[None]] = None

    async def close(self) -> None:
        """Cancel the requests to other members that are in progress."""
        if self._asking is not None:
            self._asking.cancel()
            await gather(self._asking, return_exceptions=True)

    async def list(self, value: Any) -> dict[str, Any]:
        """Return the response to `MemberList`. A member without a known port has no client URL."""
        fields = await self._api.calls['/cluster/member/list'](value)
        urls = [URL(member['peerURLs'][0]) for member in fields['members']]
        if self._asking is None or self._asking.done():  # concurrent calls share the requests
            self._ports = {url: self._ports.get(url) for url in urls}
            self._asking = create_task(self._ask_all())
        await shield(self._asking)
        for member, url in zip(fields['members'], urls, strict=True):
            port = self._ports.get(url)
            # `str` of a URL would leave out the ports 80 and 443, which clients of etcd need.
            member['clientURLs'] = (
                [f'{url.scheme}://{url.host_subcomponent}:{port}'] if port else []
            )
        return fields

    async def _ask_all(self) -> None:
        connector = TCPConnector(ssl=self._context or True, resolver=Resolver())
        async with ClientSession(connector=connector, timeout=ClientTimeout(TIMEOUT)) as session:
            await gather(*(self._ask(session, url) for url in self._ports))

    async def _ask(self, session: ClientSession, url: URL) -> None:
        if (url.host, url.port) == (self._node.url.host, self._node.url.port):
            self._ports[url] = self._api.grpc_port
            return
        with suppress(ClientError, OSError, msgspec.MsgspecError):
            async with session.get(url / 'version', allow_redirects=False) as response:
                if response.status == 200:
                    body = await response.content.read(ANSWER_LIMIT)
                    self._ports[url] = msgspec.json.decode(body, type=_Version).grpc_port
