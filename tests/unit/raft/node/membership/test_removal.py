"""`detach_nodes` removes members; `detach` leaves the cluster or resets the node (design §2).

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio
from typing import Any

import pytest

from consensual.raft import MessageKind
from consensual.raft.errors import NotMember
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    Ledger,
    NodeCluster,
    cut,
    names_of,
    urls_of,
)
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


@pytest.mark.parametrize('by', 'abc')
async def test_any_member_can_detach_a_follower(by: str) -> None:
    """The removed node keeps its history (docs/design.md §4, Membership)."""
    async with NodeCluster('abc') as cluster:
        assert cluster.leader is cluster['a']
        await cluster['a'].execute('add', 1)
        assert await cluster[by].detach_nodes(urls_of('c')) is None
        await cluster.until(lambda: cluster['c'].status.role == 'detached')
        await cluster.until_equal('ab')
        for name in 'ab':
            status = cluster[name].status
            assert (names_of(status.voters), status.stable) == ('ab', True)
        assert cluster.ledgers['c'].entries == [1], 'the removed node lost its history'
        assert cluster['c'].status.voters == ()
        assert await cluster['b'].execute('add', 2) == 2


@pytest.mark.parametrize('by', 'abc')
async def test_leader_can_be_detached(by: str) -> None:
    """The leader leads until the new configuration is committed (§6), then it hands over."""
    async with NodeCluster('abc') as cluster:
        loop = asyncio.get_running_loop()
        began = loop.time()
        assert await cluster[by].detach_nodes(urls_of('a')) is None
        await cluster.until(lambda: cluster['a'].status.role == 'detached')
        new = await cluster.until_led('bc')
        assert loop.time() - began < ELECTION_TIMEOUT, (
            'the cluster had to wait for an election timeout'
        )
        assert names_of(new.status.voters) == 'bc'
        assert await cluster['c'].execute('add', 1) == 1


async def test_live_voter_is_not_removed_just_after_another_one_has_crashed() -> None:
    """§6: the joint configuration would need the crashed node, and the cluster would stop."""
    async with NodeCluster('abc') as cluster:
        await cluster.until_equal()
        cluster.crash('c')
        assert await cluster['b'].detach() is not None
        assert await cluster['a'].execute('add', 1) == 1


@pytest.mark.parametrize('names', ['z', 'bz', 'd'])
@pytest.mark.parametrize('by', 'ab')
async def test_detaching_a_non_member_is_refused(by: str, names: str) -> None:
    """The error names it, and the other nodes in the call are not detached either."""
    async with NodeCluster('abc', idle='d') as cluster:
        text = await cluster[by].detach_nodes(urls_of(names))
        assert names[-1] in str(text).split()
        assert 'not a member' in str(text)
        assert names_of(cluster['a'].status.voters) == 'abc'
        assert await cluster['b'].execute('add', 1) == 1


@pytest.mark.parametrize('names', ['a', 'ab', 'abc'])
async def test_detaching_all_members_is_refused(names: str) -> None:
    async with NodeCluster(names) as cluster:
        text = await cluster[names[-1]].detach_nodes(urls_of(names))
        assert 'no voter left' in str(text)
        assert names_of(cluster.leader.status.voters) == names
        assert await cluster['a'].execute('add', 1) == 1


@pytest.mark.parametrize('name', 'abc')
async def test_detach_removes_the_node_from_its_cluster(name: str) -> None:
    """The node keeps its history and its term, refuses calls, and gets no later commands."""
    async with NodeCluster('abc') as cluster:
        node = cluster[name]
        await node.execute('add', 1)
        term = node.status.term
        assert await node.detach() is None
        assert node.status.role == 'detached'
        with pytest.raises(NotMember, match=f'{name} is not a member of a cluster'):
            await node.execute('add', 'refused')
        with pytest.raises(NotMember, match=f'{name} is not a member of a cluster'):
            await node.ensure_linearizable()
        assert node.status.term >= term
        await node.stop()
        await node.start()
        assert node.status.term >= term
        assert cluster.ledgers[name].entries == [1]
        rest = [other for other in 'abc' if other != name]
        assert names_of((await cluster.until_led(rest)).status.voters) == ''.join(rest)
        assert await cluster[rest[0]].execute('add', 2) == 2
        assert cluster.ledgers[name].entries == [1]


async def test_detach_succeeds_if_a_voter_informs_the_node_of_its_removal() -> None:
    """The leader cannot reach it. After an error, a program might repeat `detach`: a reset."""
    async with NodeCluster('abcd') as cluster:
        assert await cluster['b'].execute('add', 1) == 1
        cluster.network.add(cut, sender='a', receiver='b', kinds=[MessageKind.APPEND_ENTRIES])
        assert await cluster['b'].detach() is None
        assert cluster['b'].status.role == 'detached'
        assert cluster.ledgers['b'].entries == [1]


async def test_last_member_can_detach_and_keeps_its_history() -> None:
    async with NodeCluster('a') as cluster:
        node = cluster['a']
        await node.execute('add', 1)
        last, term = node.status.last_index, node.status.term
        assert await node.detach() is None
        status = node.status
        assert (status.role, status.last_index, status.voters) == ('detached', last, ())
        assert status.term >= term, 'the term went backwards'
        assert cluster.ledgers['a'].entries == [1]
        with pytest.raises(NotMember):
            await node.execute('add', 2)


async def test_reset_erases_a_detached_node() -> None:
    """A reset erases the log, term, vote, snapshot, sessions and state (docs/design.md §2)."""
    async with NodeCluster('a') as cluster:
        node = cluster['a']
        await node.execute('add', 1)
        assert await node.detach() is None
        await node.operations.reset()
        status = node.status
        assert (status.term, status.last_index, status.commit_index) == (0, 0, 0)
        assert (status.applied_index, status.role, status.leader) == (0, 'detached', None)
        assert cluster.ledgers['a'].entries == []
        assert cluster.ledgers['a'].resets == 1
        assert await node.solo() is None
        assert await node.execute('add', 2) == 1


async def test_reset_waits_for_the_running_processor() -> None:
    """When `detach` returns None, the state is erased (docs/design.md §2)."""
    ledger = Ledger()

    async def slow(parameters: Any) -> None:
        ledger.add(parameters)
        await asyncio.sleep(2 * ELECTION_TIMEOUT)
        ledger.add(parameters)

    async with NodeCluster('a', state_machine=ledger, processors={'slow': slow}) as cluster:
        node = cluster['a']
        call = asyncio.create_task(node.enqueue('slow', 1))
        await asyncio.sleep(HEARTBEAT)
        assert await node.detach() is None

        await node.operations.reset()

        assert await node.query('entries', consistency='local') == []
        assert ledger.resets == 1
        assert await call is not None


async def test_reset_node_does_not_use_its_old_session() -> None:
    """The id of a session is an index of the log.

    Both logs have the same entries here, so in the new cluster, the old id is that of a session of
    another node.
    """
    async with NodeCluster('', idle='cx') as cluster:
        for name in 'cx':
            assert await cluster[name].solo() is None
            assert await cluster[name].execute('add', f'{name}1') == 1
        assert await cluster['c'].detach() is None
        await cluster['c'].operations.reset()
        assert await cluster['x'].attach_nodes(urls_of('c')) is None
        assert await cluster['c'].execute('add', 'c2') == 2
        assert await cluster['x'].execute('add', 'x2') == 3
        await cluster.until_equal()
        for name in 'cx':
            assert cluster.ledgers[name].entries == ['x1', 'c2', 'x2']


async def test_reset_erases_the_storage() -> None:
    async with NodeCluster('a') as cluster:
        node = cluster['a']
        await node.execute('add', 1)
        await node.detach()
        await node.operations.reset()
        await node.stop()
        await node.start()
        assert (node.status.term, node.status.last_index) == (0, 0)
        assert cluster.ledgers['a'].entries == []


async def test_node_can_be_reset_and_attached_repeatedly() -> None:
    """A reset node has a new incarnation, so for the cluster it is a new node (design §4)."""
    async with NodeCluster('abc') as cluster:
        for number in range(3):
            await cluster['a'].execute('add', number)
            assert await cluster['c'].detach() is None
            text = await cluster['b'].attach_nodes(urls_of('c'))
            assert 'reset it first' in str(text)
            await cluster['c'].operations.reset()
            assert cluster.ledgers['c'].entries == []
            assert await cluster['b'].attach_nodes(urls_of('c')) is None
            await cluster.until_equal()
            assert cluster.ledgers['c'].entries == [*range(number + 1)]


async def test_concurrent_detaches_succeed_or_return_an_error() -> None:
    """All members call `detach` at the same time. Those that get an error stay in the cluster."""
    async with NodeCluster('abc') as cluster:
        texts = await asyncio.gather(*(cluster[name].detach() for name in 'abc'))
        assert None in texts
        await asyncio.sleep(10 * ELECTION_TIMEOUT)
        stayed = [name for name, text in zip('abc', texts, strict=True) if text is not None]
        for name, text in zip('abc', texts, strict=True):
            assert (cluster[name].status.role == 'detached') == (text is None)
        if stayed:
            await cluster.until_led(stayed)
            assert await cluster[stayed[0]].execute('add', 1) == 1


@pytest.mark.more
async def test_detach_without_a_majority_returns_an_error() -> None:
    """The removal may still be completed later."""
    async with NodeCluster('abc') as cluster:
        leader = cluster.leader
        name = cluster.name_of(leader)
        cluster.network.cut_off(name)
        assert await leader.detach() is not None
        cluster.network.heal()
        await asyncio.sleep(4 * ELECTION_TIMEOUT)
        await cluster.until(lambda: cluster.leaders and cluster.leader.status.stable)
        assert names_of(cluster.leader.status.voters) in ('abc', ''.join(sorted({*'abc'} - {name})))
        assert isinstance(await cluster.leader.execute('add', 1), int)


async def test_detach_succeeds_although_the_leader_changes() -> None:
    """The old leader accepts the change at a higher index than the one at which it is completed."""
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 0)
        await cluster.until_equal()
        cluster.network.cut_off('a')
        # Only the log of a contains these commands. They raise the index of the change after them.
        calls = [asyncio.ensure_future(cluster['a'].execute('add', n)) for n in range(30)]
        await asyncio.sleep(0.01)
        change = asyncio.ensure_future(cluster['a'].detach_nodes(urls_of('c')))
        await asyncio.sleep(0.01)
        for call in calls:
            call.cancel()
        await cluster.until_led('bc')
        cluster.network.heal()
        assert await change is None


async def test_last_voter_cannot_detach_while_a_node_is_being_attached() -> None:
    """The new node would belong to a cluster without a voter."""
    async with NodeCluster('a', idle='d') as cluster:
        cluster.network.add(cut, sender='a', receiver='d', kinds=[MessageKind.APPEND_ENTRIES])
        change = asyncio.ensure_future(cluster['a'].attach_nodes(urls_of('d')))
        await cluster.until(lambda: cluster['a'].status.learners)
        assert 'detach d first' in str(await cluster['a'].detach())
        assert await cluster['a'].detach_nodes(urls_of('d')) is None
        assert 'detached before it had caught up' in str(await change)
        assert await cluster['a'].detach() is None


async def test_second_detach_never_erases_a_storage() -> None:
    """It may be a retry, and the node may have the last copy of the data."""
    async with NodeCluster('a') as cluster:
        await cluster['a'].execute('add', 1)
        assert await cluster['a'].detach() is None
        assert 'operations.reset()' in str(await cluster['a'].detach())
        node = cluster.recover('a')
        await node.operations.solo()
        assert await node.query('entries') == [1]
