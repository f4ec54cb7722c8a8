"""A node that waits for voters which are not among its peers says where it knows them from."""

import asyncio

import pytest

from consensual.raft.core.bootstrap import QUIET_START
from tests.support.cluster import Cluster, urls_of
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def restart_alone(
    cluster: Cluster, peers: str, caplog: pytest.LogCaptureFixture
) -> list[str]:
    """Stop all nodes, and start only `a`. Return its warnings about its peers."""
    for name in 'cba':
        await cluster[name].stop()
    await cluster.recover('a', peers=urls_of(peers)).start()
    await asyncio.sleep(2 * QUIET_START)
    assert cluster['a'].status.leader is None
    return [text for text in caplog.messages if 'not among its peers' in text]


async def test_former_voters_are_named_once_and_can_be_detached(caplog):
    async with Cluster(heartbeat=0.5) as cluster:
        (warning,) = await restart_alone(cluster, 'a', caplog)
        assert 'peers: b, c.' in warning
        for name in 'bc':
            await cluster[name].start()
        await cluster.until_led('abc')
        await cluster['a'].operations.detach_nodes(urls_of('bc'))
        for name in 'bc':
            await cluster[name].stop()
        await cluster.until_led('a')


async def test_lone_node_can_start_afresh(caplog):
    async with Cluster(heartbeat=0.5) as cluster:
        (warning,) = await restart_alone(cluster, 'a', caplog)
        assert 'afresh' in warning
        await cluster['a'].stop()
        await cluster.make('a', peers=urls_of('a')).start()
        await cluster.until_led('a')


async def test_node_that_lists_another_is_not_told_to_start_afresh(caplog):
    async with Cluster(heartbeat=0.5) as cluster:
        (warning,) = await restart_alone(cluster, 'ab', caplog)
        assert 'peers: c.' in warning
        assert 'afresh' not in warning


@pytest.mark.parametrize('peers', ['', 'abc'])
async def test_plain_outage_does_not_blame_the_peers(peers, caplog):
    async with Cluster(heartbeat=0.5) as cluster:
        assert await restart_alone(cluster, peers, caplog) == []
