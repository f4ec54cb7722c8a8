"""The last status in `Node.watch` never says that a failed node is the leader."""

import asyncio

from consensual.raft import Node, NodeStatus
from tests.support.cluster import NodeCluster
from tests.support.marks import in_virtual_time
from tests.support.storages import FaultyStorage

pytestmark = in_virtual_time


async def follow(node: Node) -> 'asyncio.Task[list[NodeStatus]]':
    """Start watching, and return a task for all statuses after the current one."""

    async def collect() -> list[NodeStatus]:
        return [status async for status in statuses]

    statuses = node.watch()
    await anext(statuses)
    return asyncio.create_task(collect())


async def test_leader_whose_disk_fails_ends_as_a_follower():
    async with NodeCluster(storages={'a': (storage := FaultyStorage())}) as cluster:
        watching = await follow(cluster['a'])
        storage.write_error = OSError('full')
        await cluster['a'].detach_nodes(['memory://c'])
        (last,) = await watching
        assert (last.role, last.leader) == ('follower', None)
        assert last.failure == cluster['a'].status.failure is not None


async def test_leader_that_fails_while_it_steps_down_ends_as_a_follower():
    async with NodeCluster(storages={'a': (storage := FaultyStorage())}) as cluster:
        watching = await follow(cluster['a'])
        storage.write_error = OSError('full')  # the next write is that of the new term
        await cluster['a'].transfer_leadership('memory://b')
        (last,) = await watching
        assert (last.role, last.failure is None) == ('follower', False)


async def test_leader_whose_handler_is_cancelled_ends_as_a_follower():
    async def cancel(_):
        asyncio.current_task().cancel()
        await asyncio.sleep(1)

    async with NodeCluster('a', processors={'cancel': cancel}) as cluster:
        watching = await follow(cluster['a'])
        await cluster['a'].enqueue('cancel')
        assert cluster['a'].status.failure is not None
        assert [status.role for status in await watching] == ['follower']


async def test_node_that_fails_in_the_turn_of_its_election_never_leads():
    async with NodeCluster('a', processors={'count': len}) as cluster:
        await cluster['a'].execute('count', 'x')
        watching = await follow(cluster.recover('a', processors={}))
        assert 'leader' not in [status.role for status in await watching]


async def test_failed_follower_gets_no_further_status():
    async with NodeCluster(storages={'b': (storage := FaultyStorage())}) as cluster:
        await cluster.until_equal()
        watching = await follow(cluster['b'])
        storage.write_error = OSError('full')
        await cluster['a'].detach_nodes(['memory://c'], timeout=1)
        assert await watching == []
