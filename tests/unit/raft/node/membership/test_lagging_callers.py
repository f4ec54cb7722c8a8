"""A membership call reports only what has happened, even if its node or a reply is late."""

import pytest

from consensual.raft.errors import NodeUnreachable
from tests.support.cluster import join, names_of, urls_of
from tests.support.marks import in_virtual_time
from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster

pytestmark = in_virtual_time


async def test_configuration_of_an_erased_log_completes_no_change():
    """The old cluster of b had a longer log, and no c. In its new one, b has applied nothing."""
    async with SnapshottingCluster('b', idle='acde') as cluster:
        a, b = cluster['a'].operations, cluster['b'].operations
        await cluster.fill('b', 40)
        await b.solo()
        await b.leave()
        await b.reset()
        await join(cluster, 'acde')
        await cluster.fill('a', 10)
        await a.take_snapshot()
        cluster.executor.pause()
        cluster.before_stop = cluster.executor.resume
        await a.attach_nodes(urls_of('b'))
        assert cluster['b'].status.applied_index == 0
        cluster.network.cut_off('d', 'e')
        with pytest.raises(NodeUnreachable):
            await b.detach_nodes(urls_of('c'))
        assert names_of(cluster['a'].status.voters) == 'abcde'
