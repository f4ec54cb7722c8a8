"""The toy cluster of both demos: nodes that are killed and restarted."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest

from consensual.cli.demo.cluster import ToyCluster
from consensual.cli.demo.network import Network, WireReceiver, WireSender, url_of
from consensual.raft import MessageKind, ReceiverUnavailable
from consensual.raft.errors import NodeStopped

pytestmark = [pytest.mark.asyncio, pytest.mark.looptime(idle_timeout=2, noop_cycles=0)]


@asynccontextmanager
async def formed_cluster() -> AsyncIterator[ToyCluster]:
    """Yield a cluster of three nodes without latency, led by S1."""
    cluster = ToyCluster(3, heartbeat=0.05)
    cluster.network.latency = 0.0
    for replica in cluster.replicas.values():
        await replica.start()
    await cluster.form()
    yield cluster
    await cluster.close()


async def test_killed_leader_is_replaced_and_catches_up_after_its_restart() -> None:
    """It applies the commands in its log again, and receives the others from the new leader."""
    async with formed_cluster() as cluster:
        killed = cluster.replicas['S1']
        await killed.node.execute('append', 'before')
        killed.kill()
        assert killed.status is None
        assert killed in cluster.members()
        leader = await cluster.next_leader(killed)
        await leader.node.execute('append', 'meanwhile')
        await killed.start()
        assert killed.journal.commands == []
        await killed.node.ensure_linearizable()
        assert killed.journal.commands == ['before', 'meanwhile']


async def test_call_to_a_killed_node_says_that_it_is_down() -> None:
    async with formed_cluster() as cluster:
        cluster.replicas['S2'].kill()
        with pytest.raises(NodeStopped, match='S2 is down: restart it first'):
            cluster.replicas['S2'].kill()


async def test_node_that_is_killed_while_it_handles_a_request_does_not_reply() -> None:
    """The reply could acknowledge an entry that was written after the crash, and so is lost."""
    network = Network(Random(1))

    class Endpoint:
        url = url_of('S2')

        async def receive(self, **_: Any) -> Any:
            receiver.stop()
            return {'success': True}

    receiver = WireReceiver('S2', Endpoint(), network)
    receiver.start()
    sender = WireSender('S1', network)
    sender.urls = [Endpoint.url]
    with pytest.raises(ReceiverUnavailable, match='S2 stopped before it replied'):
        await sender.send(kind=MessageKind.APPEND_ENTRIES, message={}, url=Endpoint.url)
