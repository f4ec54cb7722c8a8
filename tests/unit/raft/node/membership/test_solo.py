"""`solo`: a node leaves its cluster, if any, and leads a new cluster of one (docs/design.md §2).

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio

import pytest

from tests.support.cluster import ELECTION_TIMEOUT, HEARTBEAT, NodeCluster, delay, names_of, urls_of
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = in_virtual_time


async def test_solo_makes_a_detached_node_leader_of_a_new_cluster() -> None:
    """The no-op of the new leader is applied when the call returns."""
    async with NodeCluster('', idle='a') as cluster:
        assert await cluster['a'].solo() is None
        status = cluster['a'].status
        assert (status.role, status.leader, status.stable) == ('leader', cluster['a'].url, True)
        assert names_of(status.voters) == 'a'
        assert status.applied_index == status.commit_index == status.last_index > 0
        assert status.term > 0
        assert status.cluster_id


@needs_virtual_time
async def test_solo_does_not_wait_for_a_timeout() -> None:
    """No other node has to agree."""
    async with NodeCluster('', idle='a') as cluster:
        loop = asyncio.get_running_loop()
        began = loop.time()
        assert await cluster['a'].solo() is None
        assert loop.time() == began


async def test_each_solo_creates_another_cluster_id_and_a_higher_term() -> None:
    """The node keeps its log and state."""
    async with NodeCluster('', idle='a') as cluster:
        node = cluster['a']
        seen, term = set(), 0
        for number in range(5):
            assert await node.solo() is None
            assert node.status.term > term
            term = node.status.term
            seen.add(node.status.cluster_id)
            assert await node.execute('add', number) == number + 1
        assert len(seen) == 5
        assert cluster.ledgers['a'].entries == [*range(5)]
        assert cluster.ledgers['a'].resets == 0


async def test_cluster_continues_without_a_follower_that_calls_solo() -> None:
    """docs/design.md §4, Identity: entries of the old and the new cluster never mix."""
    async with NodeCluster('abc') as cluster:
        await cluster['b'].execute('add', 1)
        await cluster.until_equal()
        old_id = cluster.leader.status.cluster_id
        follower = cluster.followers[0]
        name = cluster.name_of(follower)
        rest = [other for other in 'abc' if other != name]
        assert await follower.solo() is None
        assert await follower.execute('add', 'new') == 2
        assert await cluster[rest[0]].execute('add', 'old') == 2
        await asyncio.sleep(10 * ELECTION_TIMEOUT)
        assert follower.status.cluster_id != old_id
        assert {cluster[other].status.cluster_id for other in rest} == {old_id}
        assert cluster.ledgers[name].entries == [1, 'new']
        assert [cluster.ledgers[other].entries for other in rest] == [[1, 'old']] * 2
        assert follower.status.role == 'leader'


async def test_solo_on_a_survivor_of_a_lost_majority_saves_the_state() -> None:
    """The new cluster can grow again."""
    async with NodeCluster('abc', idle='d') as cluster:
        await cluster['a'].execute('add', 1)
        await cluster.until_equal('abc')
        for name in 'ab':
            cluster.crash(name)
        assert await cluster['c'].solo() is None
        assert await cluster['c'].execute('add', 2) == 2
        assert await cluster['c'].attach_nodes(urls_of('d')) is None
        assert await cluster['d'].execute('add', 3) == 3
        assert cluster.ledgers['d'].entries == [1, 2, 3]


async def test_solo_commits_uncommitted_entries_in_the_new_cluster() -> None:
    """The caller gets an unknown outcome, because it sent the command to the old cluster."""
    async with NodeCluster('abc') as cluster:
        leader = cluster.leader
        name = cluster.name_of(leader)
        await leader.execute('add', 1)
        cluster.network.cut_off(name)
        call = asyncio.create_task(leader.enqueue('add', 2, timeout=60))
        await asyncio.sleep(0.01)
        assert await leader.solo() is None
        status = leader.status
        assert status.commit_index == status.last_index
        assert 'may be applied later' in str(await call)
        assert cluster.ledgers[name].entries == [1, 2]
        assert await leader.execute('add', 3) == 3


async def test_node_leads_one_cluster_after_concurrent_calls_of_solo() -> None:
    async with NodeCluster('', idle='a') as cluster:
        results = await asyncio.gather(cluster['a'].solo(), cluster['a'].solo())
        assert None in results
        assert cluster['a'].status.role == 'leader'
        assert await cluster['a'].execute('add', 1) == 1


@pytest.mark.more
async def test_solo_works_on_a_learner() -> None:
    """The call that attached the learner fails."""
    async with NodeCluster('ab', idle='c') as cluster:
        cluster.network.add(delay(ELECTION_TIMEOUT / 2), receiver='c')
        call = asyncio.create_task(cluster['a'].attach_nodes(urls_of('c')))
        await cluster.until(lambda: cluster['c'].status.cluster_id is not None)
        assert await cluster['c'].solo() is None
        assert await call is not None
        assert names_of(cluster['c'].status.voters) == 'c'
        assert names_of(cluster['a'].status.voters) == 'ab'
        assert await cluster['a'].execute('add', 1) == 1


async def test_solo_completes_if_the_node_is_reset_in_the_same_turn() -> None:
    """`detach` resets a node that is detached. `solo` waits until its own no-op is applied."""
    async with NodeCluster('', idle='a') as cluster:
        reset, solo = cluster['a'].detach(), cluster['a'].solo()
        assert await asyncio.wait_for(asyncio.gather(reset, solo), timeout=60.0) == [None, None]


async def test_solo_after_a_reset_waits_for_its_entry_in_the_new_log() -> None:
    """Before the reset, an entry with a higher index was applied."""
    async with NodeCluster('a') as cluster:
        for number in range(5):
            await cluster['a'].execute('add', number)
        assert await cluster['a'].detach() is None
        reset = asyncio.create_task(cluster['a'].operations.reset())
        solo = asyncio.create_task(cluster['a'].solo())
        assert await asyncio.wait_for(asyncio.gather(reset, solo), timeout=60.0) == [None, None]
        assert cluster['a'].status.applied_index == cluster['a'].status.last_index > 0
        assert cluster.ledgers['a'].entries == []


async def test_concurrent_solo_and_detach_both_complete() -> None:
    async with NodeCluster('', idle='a') as cluster:
        async with asyncio.timeout(ELECTION_TIMEOUT):
            solo, detach = await asyncio.gather(cluster['a'].solo(), cluster['a'].detach())
        assert solo is None
        assert detach is None
        assert cluster['a'].status.role == 'detached'


async def test_solo_returns_an_error_if_the_node_is_detached_meanwhile() -> None:
    """A running processor delays the no-op of `solo`."""
    async with NodeCluster('a') as cluster:
        node, gate = cluster['a'], cluster.ledgers['a'].gate
        gate.clear()
        call = asyncio.create_task(node.enqueue('add when open', timeout=60))
        await asyncio.sleep(HEARTBEAT)
        solo = asyncio.create_task(node.solo())
        await asyncio.sleep(HEARTBEAT)
        assert await node.detach() is None
        async with asyncio.timeout(ELECTION_TIMEOUT):
            assert 'left its cluster' in str(await solo)
        gate.set()
        await call


async def test_removed_node_stays_in_its_own_new_cluster_after_a_restart() -> None:
    """After the restart, only the snapshot is known to be committed, and that has the removal."""
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 'x')
        await cluster['b'].operations.leave()
        await cluster['b'].operations.take_snapshot()
        await cluster['b'].operations.solo()
        await cluster['b'].operations.attach_nodes([cluster.make('d').url])
        await cluster.recover('b').start()
        assert await cluster['b'].execute('add', 'y') == 2
