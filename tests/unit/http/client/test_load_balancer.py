"""A client whose only seed is a load balancer leaves a node that cannot serve it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest
from aiohttp import ClientSession
from yarl import URL

from consensual.http import Client
from consensual.http.client import leader_tracker
from consensual.http.client.protocol import CLIENT_PATH
from consensual.raft.errors import NoLeader
from tests.support.http.client_clusters import ServedCluster
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]


class Balancer:
    """Passes new connections to `target`, and leaves open ones alone."""

    def __init__(self, target: URL) -> None:
        self.target = target

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[URL]:
        async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with suppress(OSError):
                while data := await reader.read(1 << 16):
                    writer.write(data)
            writer.close()

        async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            target = self.target
            node_reader, node_writer = await asyncio.open_connection(target.host, target.port)
            await asyncio.gather(copy(reader, node_writer), copy(node_reader, writer))

        async with asyncio.TaskGroup() as relays:
            server = await asyncio.start_server(
                lambda *ends: relays.create_task(relay(*ends)), '127.0.0.1', 0
            )
            try:
                yield URL(f'http://127.0.0.1:{server.sockets[0].getsockname()[1]}')
            finally:
                server.close()


async def test_client_connects_again_if_its_node_is_cut_off() -> None:
    async with ServedCluster() as cluster:
        leader, lost, other = cluster.members
        await leader.close()  # clients cannot reach its address
        balancer = Balancer(lost.url)
        async with balancer.serving() as url, Client([url], timeout=30) as client:
            await client.execute('add', 1)
            balancer.target = other.url
            cluster.network.cut_off(lost.url.authority)
            assert await client.execute('add', 2) == 2


async def test_error_says_that_the_majority_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client goes from one node to the next, and the last word of a node is the error."""
    monkeypatch.setattr(leader_tracker, 'NO_LEADER_TIMEOUT', 0.1)
    async with ServedCluster() as cluster, Client(cluster.seeds) as client:
        cluster.network.cut_off(*(url.authority for url in cluster.seeds))
        await until(lambda: all(it.node.status.leader is None for it in cluster.members))
        with pytest.raises(NoLeader, match='majority'):
            await client.execute('add', 1, timeout=2)


async def test_request_without_upgrade_is_blamed_on_a_proxy() -> None:
    async with (
        ServedCluster(1) as cluster,
        ClientSession() as session,
        session.get(cluster.seeds[0] / CLIENT_PATH) as response,
    ):
        assert response.status == 426
        assert 'proxy' in (await response.json())['error']
