"""When `GET /ready` says that a node can serve requests."""

import asyncio

import pytest

from consensual import Cluster
from consensual.collections import Queue
from consensual.http.rest.routes import why_not_ready
from consensual.objects.machine import ObjectMachine
from consensual.objects.preparation import Preparation
from consensual.raft.errors import ClusterForming
from tests.support.cluster import ELECTION_TIMEOUT, NodeCluster, names_of, urls_of
from tests.support.marks import in_virtual_time
from tests.support.waiting import until

pytestmark = in_virtual_time


async def test_no_node_is_ready_while_its_cluster_forms() -> None:
    """The last node fails when all are voters, but before the cluster accepts commands."""
    async with NodeCluster('', peers=urls_of('abc')) as cluster:
        for name in 'abc':
            await cluster.make(name).start()
        async for status in cluster['a'].watch():
            if names_of(status.voters) == 'abc' and status.stable:
                break
        cluster.crash('c')
        await asyncio.sleep(ELECTION_TIMEOUT)
        for name in 'ab':
            with pytest.raises(ClusterForming):
                await cluster[name].execute('add', 'x')
            reason = why_not_ready(cluster[name])
            assert reason is not None
            assert reason.startswith('the cluster is not accepting commands yet: ')
        await cluster.make('c').start()
        assert await cluster['a'].execute('add', 'x', timeout=60) == 1
        for name in 'ab':
            assert why_not_ready(cluster[name]) is None


async def test_node_is_not_ready_until_its_object_accepts_commands() -> None:
    machine = ObjectMachine(Queue[int]())
    async with NodeCluster('a', state_machine=machine) as cluster:
        node = cluster['a']
        preparation = Preparation(node, machine, timeout=5.0)
        assert why_not_ready(node) is not None
        await preparation.attempt()
        assert why_not_ready(node) is None
        assert await node.execute('put', {'item': 1}) == 1


@pytest.mark.parametrize(
    'options', [dict, lambda: {'state': Queue[int]()}], ids=['locks', 'object']
)
async def test_embedded_node_is_ready_after_reset_and_solo(options) -> None:
    """A load balancer sends no call until the node is ready, so the probe must be enough."""
    async with Cluster('memory://a', peers=['memory://a'], data=None, **options()) as cluster:
        assert await cluster.node.detach() is None
        await cluster.node.operations.reset()
        await cluster.node.operations.solo()
        await cluster.node.ensure_linearizable()
        assert why_not_ready(cluster.node) is not None
        await until(lambda: why_not_ready(cluster.node) is None)
        if options():
            assert await cluster.node.execute('put', {'item': 1})
