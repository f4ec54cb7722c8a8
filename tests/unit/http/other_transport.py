"""Nodes on a transport in memory, with ports for clients and operators."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, NamedTuple

from aiohttp import web
from yarl import URL

from consensual import http
from consensual.machines import KeyValueStore
from consensual.raft import Node, communication
from consensual.testing.free_ports import free_url


class Ported(NamedTuple):
    """The nodes of a cluster, of which the first leads. Only the second one has a port."""

    nodes: list[Node]
    network: dict[str, Any]
    port: URL
    receiver: http.Receiver


@asynccontextmanager
async def cluster_with_a_port(urls: list[str], **options: Any) -> AsyncIterator[Ported]:
    """Yield a cluster of key-value stores. The options are those of `Receiver`."""
    network: dict[str, Any] = {}
    async with AsyncExitStack() as stack:
        nodes = []
        for url in urls:
            node = Node.from_url(
                url,
                sender=communication.Sender([], network),
                state_machine=KeyValueStore(),
                election_timeout=60,  # no election, even on a busy machine
            )
            communication.Receiver(node, network).start()
            nodes.append(await stack.enter_async_context(node))
        await nodes[0].operations.solo()
        await nodes[0].operations.attach_nodes(urls[1:])
        await nodes[1].ensure_linearizable()
        port = free_url()
        receiver = http.Receiver(
            nodes[1], host=port.host, port=port.port, accepts_peers=False, **options
        )
        await stack.enter_async_context(receiver)
        yield Ported(nodes, network, port, receiver)


@asynccontextmanager
async def application(requests: list[str]) -> AsyncIterator[str]:
    """Yield the URL of a web application, which records the path of each request."""

    async def record(request: web.Request) -> web.Response:
        requests.append(request.path)
        return web.Response(status=404)

    app = web.Application()
    app.router.add_route('*', '/{path:.*}', record)
    runner = web.AppRunner(app)
    await runner.setup()
    url = free_url()
    try:
        await web.TCPSite(runner, url.host, url.port).start()
        yield str(url)
    finally:
        await runner.cleanup()
