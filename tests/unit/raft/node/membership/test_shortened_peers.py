"""A node that waits for voters which are not among its peers says where it knows them from."""

import asyncio

import pytest

from consensual.raft.core.bootstrap import QUIET_START
from tests.support.cluster import NodeCluster, urls_of
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def restart_alone(
    cluster: NodeCluster, peers: str, caplog: pytest.LogCaptureFixture
) -> list[str]:
    """Stop all nodes, and start only `a`. Return its warnings about its peers."""
    for name in 'cba':
        await cluster[name].stop()
    await cluster.recover('a', peers=urls_of(peers)).start()
    await asyncio.sleep(2 * QUIET_START)
    assert cluster['a'].status.leader is None
    return [text for text in caplog.messages if 'not among its peers' in text]


async def test_former_voters_are_named_once_and_can_be_detached(caplog):
    async with NodeCluster(heartbeat=0.5) as cluster:
        (warning,) = await restart_alone(cluster, 'a', caplog)
        assert 'peers: b, c.' in warning
        for name in 'bc':
            await cluster[name].start()
        await cluster.until_led('abc')
        await cluster['a'].operations.detach_nodes(urls_of('bc'))
        for name in 'bc':
            await cluster[name].stop()
        await cluster.until_led('a')


@pytest.mark.parametrize(('peers', 'unlisted'), [('a', 'b, c'), ('ab', 'c')])
async def test_node_is_not_told_to_give_up_its_data(peers, unlisted, caplog):
    """It may be a correct member in an outage: the others were attached after its first start."""
    async with NodeCluster(heartbeat=0.5) as cluster:
        (warning,) = await restart_alone(cluster, peers, caplog)
        assert f'peers: {unlisted}.' in warning
        assert 'data directory' not in warning


@pytest.mark.parametrize('peers', ['', 'abc'])
async def test_plain_outage_does_not_blame_the_peers(peers, caplog):
    async with NodeCluster(heartbeat=0.5) as cluster:
        assert await restart_alone(cluster, peers, caplog) == []
