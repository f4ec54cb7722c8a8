"""When `GET /ready` says that a node can serve requests."""

import asyncio

import pytest

from consensual.http.rest.routes import why_not_ready
from consensual.raft.errors import ClusterForming
from tests.support.cluster import ELECTION_TIMEOUT, NodeCluster, names_of, urls_of
from tests.support.marks import in_virtual_time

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
