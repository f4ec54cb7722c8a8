"""`MemberList` over gRPC. Unlike the JSON API, it lists the separate gRPC port of each member."""

from asyncio import Task, create_task, gather, shield
from contextlib import suppress
from typing import Any

import msgspec
from aiohttp import ClientError, ClientSession, ClientTimeout, TCPConnector
from yarl import URL

from consensual import raft
from consensual._net.resolver import Resolver
from consensual.etcd.api import EtcdApi
from consensual.tls import AnyContext, current_context

TIMEOUT = 1.0
"""Seconds to wait for a member. After that, its last known port is used."""

RESPONSE_LIMIT = 1 << 12
"""Maximum number of bytes to read from a response to `GET /version`."""


class _Version(msgspec.Struct):
    grpc_port: int | None = None


class Members:
    """Lists the members with their separate gRPC ports (`serve --grpc`), if this node has one.

    Clients of such a port may be unable to reach the nodes' main URLs. The cluster configuration
    holds only those URLs, so the node asks each member for its gRPC port with `GET /version`.

    context: the TLS settings for connections to other nodes, or None.
    """

    def __init__(self, node: 'raft.Node', api: EtcdApi, context: AnyContext) -> None:
        self._node = node
        self._api = api
        self._context = context
        self._ports: dict[URL, int | None] = {}
        self._requesting: Task[None] | None = None

    async def close(self) -> None:
        """Cancel the requests to other members that are in progress."""
        if self._requesting is not None:
            self._requesting.cancel()
            await gather(self._requesting, return_exceptions=True)

    async def list(self, value: Any) -> dict[str, Any]:
        """Return the response to `MemberList`. A member without a known port keeps its URL."""
        fields = await self._api.calls['/cluster/member/list'](value)
        if self._api.grpc_port is None or not self._api.accepts_peers:
            return fields
        urls = [URL(member['peerURLs'][0]) for member in fields['members']]
        # Concurrent calls share the requests.
        if self._requesting is None or self._requesting.done():
            self._ports = {url: self._ports.get(url) for url in urls}
            self._requesting = create_task(self._request_ports())
        await shield(self._requesting)
        for member, url in zip(fields['members'], urls, strict=True):
            if port := self._ports.get(url):
                # `str` of a URL would leave out the ports 80 and 443, which clients of etcd need.
                member['clientURLs'] = [f'{url.scheme}://{url.host_subcomponent}:{port}']
        return fields

    async def _request_ports(self) -> None:
        connector = TCPConnector(ssl=current_context(self._context) or True, resolver=Resolver())
        async with ClientSession(connector=connector, timeout=ClientTimeout(TIMEOUT)) as session:
            await gather(*(self._request_port(session, url) for url in self._ports))

    async def _request_port(self, session: ClientSession, url: URL) -> None:
        if (url.host, url.port) == (self._node.url.host, self._node.url.port):
            self._ports[url] = self._api.grpc_port
            return
        with suppress(ClientError, OSError, msgspec.MsgspecError):
            async with session.get(url / 'version', allow_redirects=False) as response:
                if response.status == 200:
                    body = await response.content.read(RESPONSE_LIMIT)
                    self._ports[url] = msgspec.json.decode(body, type=_Version).grpc_port
