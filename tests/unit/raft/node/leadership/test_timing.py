"""Timers and messages, as seen from outside: election timeouts, and idle or large clusters."""

import asyncio

import pytest

from consensual.raft import MessageKind
from tests.support.cluster import HEARTBEAT, NodeCluster, urls_of
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = in_virtual_time


@pytest.mark.parametrize(('heartbeat', 'timeout'), [(0.1, None), (0.1, 2.0), (1.0, 3.0)])
async def test_dead_leader_is_replaced_after_the_election_timeout(
    heartbeat: float, timeout: float | None
) -> None:
    """The election timeout is 5 heartbeats by default (docs/design.md §2).

    The actual one is drawn at random, and is up to twice as long.
    """
    limit = 5 * heartbeat if timeout is None else timeout
    async with NodeCluster('abc', heartbeat=heartbeat, election_timeout=timeout) as cluster:
        await cluster.until_equal()
        rest = [cluster.name_of(node) for node in cluster.followers]
        loop = asyncio.get_running_loop()
        began = loop.time()
        cluster.crash(cluster.name_of(cluster.leader))
        await cluster.until(lambda: cluster.leaders, seconds=10 * limit)
        passed = loop.time() - began
        # The last heartbeat came up to an interval before the crash. An election may need retries.
        assert limit - heartbeat - HEARTBEAT <= passed <= 4 * limit
        assert cluster.name_of(cluster.leader) in rest


@pytest.mark.more
async def test_idle_cluster_sends_only_heartbeats() -> None:
    """§5.2: the leader sends one per interval to each follower. Its term and log do not change."""
    async with NodeCluster('abc', idle='d') as cluster:
        await cluster['d'].start()
        await cluster.until_equal('abc')
        status = cluster.leader.status
        before = cluster.network.sent.copy()
        await asyncio.sleep(20)
        new = cluster.network.sent - before
        assert {kind for _, _, kind in new} == {MessageKind.APPEND_ENTRIES}
        expected = 2 * 20 / HEARTBEAT  # two followers, 20 s
        assert 0.9 * expected <= new.total() <= 1.1 * expected
        assert cluster.leader.status == status


async def test_cluster_of_one_sends_no_messages() -> None:
    async with NodeCluster('a') as cluster:
        await cluster['a'].execute('add', 1)
        await asyncio.sleep(60)
        assert cluster.network.sent.total() == 0
        assert cluster['a'].status.role == 'leader'


async def test_detached_node_sends_and_receives_no_messages() -> None:
    async with NodeCluster('abc', heartbeat=0.5) as cluster:
        assert await cluster['c'].detach() is None
        await asyncio.sleep(2.5)  # an election timeout
        before = cluster.network.sent.copy()
        await asyncio.sleep(60)
        new = cluster.network.sent - before
        assert not [kind for sender, receiver, kind in new if 'c' in (sender, receiver)]


@needs_virtual_time
@pytest.mark.more
async def test_detaching_the_leader_fails_no_command_on_other_nodes() -> None:
    """§6: a removed leader leads until the new configuration is committed, and then hands over."""
    async with NodeCluster('abcd') as cluster:
        calls = []

        async def write() -> None:
            for number in range(400):
                name = 'bcd'[number % 3]
                calls.append(asyncio.create_task(cluster[name].execute('add', number)))
                await asyncio.sleep(0.001)

        writer = asyncio.create_task(write())
        await asyncio.sleep(0.1)
        assert await cluster['b'].detach_nodes(urls_of('a')) is None
        await writer
        assert sorted(await asyncio.gather(*calls)) == [*range(1, 401)]
        await cluster.until_equal('bcd')
        assert sorted(cluster.ledgers['d'].entries) == [*range(400)]
