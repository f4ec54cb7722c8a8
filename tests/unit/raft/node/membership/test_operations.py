"""`Node.operations`: solo, attach, detach and the like, with typed errors (docs/design.md §2)."""

import asyncio
from random import Random

import pytest

from consensual.raft import errors
from tests.support.cluster import HEARTBEAT, NodeCluster, delay, url_of, urls_of
from tests.support.ledger import LedgerWithoutSnapshots
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def test_operations_return_when_they_are_complete() -> None:
    """The status shows the result as soon as the call returns."""
    async with NodeCluster('', idle='abc') as cluster:
        await cluster['a'].operations.solo()
        await cluster['a'].operations.attach_nodes(urls_of('bc'))
        await cluster['b'].operations.transfer_leadership(url_of('b'))
        assert cluster['b'].status.role == 'leader'
        await cluster['b'].operations.detach_nodes(urls_of('a'))
        assert cluster['b'].status.voters == tuple(urls_of('bc'))


async def test_refused_operations_raise_typed_errors() -> None:
    async with NodeCluster('ab', idle='c') as cluster:
        with pytest.raises(errors.AlreadyMember):
            await cluster['a'].operations.attach_nodes(urls_of('b'))
        with pytest.raises(errors.InvalidParameters):
            await cluster['a'].operations.detach_nodes([])
        with pytest.raises(errors.UnknownMember):
            await cluster['a'].operations.detach_nodes(urls_of('c'))
        with pytest.raises(
            errors.UnknownMember, match='c is not a member of a cluster, so it cannot leave'
        ):
            await cluster['c'].operations.leave()
        cluster.make('d', state_machine=LedgerWithoutSnapshots())
        with pytest.raises(errors.SnapshotUnsupported):
            await cluster['d'].operations.take_snapshot()


async def test_repeated_leave_erases_no_data() -> None:
    """`Node.detach` erases a node that has left. `leave` never does; only `reset` erases data."""
    async with NodeCluster('ab') as cluster:
        await cluster['a'].execute('add', 1)
        await cluster.until_equal()
        await cluster['b'].operations.leave()
        with pytest.raises(errors.UnknownMember):
            await cluster['b'].operations.leave()
        assert cluster.ledgers['b'].entries == [1]
        await cluster['b'].operations.reset()
        assert cluster.ledgers['b'].entries == []


async def test_member_cannot_be_reset() -> None:
    """The cluster relies on the log and the vote of each member."""
    async with NodeCluster('ab') as cluster:
        with pytest.raises(errors.AlreadyMember, match='b is a member of a cluster, so detach it'):
            await cluster['b'].operations.reset()
        assert cluster['b'].status.role == 'follower'


ELECTION_TIMEOUT = 10 * HEARTBEAT


@pytest.mark.parametrize('name', 'abc')
async def test_member_refuses_a_reset_without_a_wait(name: str) -> None:
    async with NodeCluster(election_timeout=ELECTION_TIMEOUT) as cluster:
        await cluster[name].execute('add', 1)
        async with asyncio.timeout(HEARTBEAT / 2):
            with pytest.raises(
                errors.AlreadyMember, match=r'detach it first: [^.]*operations\.leave\(\)$'
            ):
                await cluster[name].operations.reset()
        assert cluster.ledgers[name].entries == [1]


@pytest.mark.parametrize('caller', 'abc')
@pytest.mark.parametrize('removed', 'ac')
async def test_node_can_be_reset_right_after_its_removal(caller: str, removed: str) -> None:
    """The removed node, which may be the leader a, hears of the commit later than the caller."""
    async with NodeCluster(election_timeout=ELECTION_TIMEOUT) as cluster:
        await cluster[removed].execute('add', 1)
        await cluster[caller].operations.detach_nodes(urls_of(removed))
        async with asyncio.timeout(ELECTION_TIMEOUT / 2):
            await cluster[removed].operations.reset()
        assert cluster.ledgers[removed].entries == []
        await cluster['b'].operations.attach_nodes(urls_of(removed))


async def test_removed_node_behind_a_slow_link_can_be_reset() -> None:
    """Its log has nothing of the removal yet, so it looks like a stable member."""
    async with NodeCluster(election_timeout=ELECTION_TIMEOUT) as cluster:
        await cluster['c'].execute('add', 1)
        cluster.network.add(delay(2 * HEARTBEAT), receiver='c')
        await cluster['a'].operations.detach_nodes(urls_of('c'))
        assert cluster['c'].status.voters == tuple(urls_of('abc'))
        await cluster['c'].operations.reset()
        assert cluster.ledgers['c'].entries == []


@pytest.mark.parametrize('seed', range(10))
async def test_node_that_was_removed_while_it_was_cut_off_can_be_reset(seed: int) -> None:
    """The leader has stopped sending to it. It learns of its removal when it asks for votes."""
    async with NodeCluster(election_timeout=ELECTION_TIMEOUT, random=Random(seed)) as cluster:
        await cluster['c'].execute('add', 1)
        cluster.network.cut_off('c')
        await cluster['a'].operations.detach_nodes(urls_of('c'))
        await asyncio.sleep(10 * ELECTION_TIMEOUT)
        cluster.network.heal()
        assert cluster['c'].status.voters == tuple(urls_of('abc'))
        await cluster['c'].operations.reset()
        assert cluster.ledgers['c'].entries == []


async def test_node_that_reaches_no_leader_refuses_a_reset_after_two_election_timeouts() -> None:
    async with NodeCluster(election_timeout=ELECTION_TIMEOUT) as cluster:
        await cluster['c'].execute('add', 1)
        cluster.network.cut_off('c')
        clock = asyncio.get_running_loop().time
        began_at = clock()
        with pytest.raises(errors.AlreadyMember, match='If it was removed already'):
            await cluster['c'].operations.reset()
        assert clock() - began_at == pytest.approx(2 * ELECTION_TIMEOUT, abs=HEARTBEAT)
        assert cluster.ledgers['c'].entries == [1]


async def test_node_that_stops_while_a_reset_waits_keeps_its_data() -> None:
    async with NodeCluster(election_timeout=ELECTION_TIMEOUT) as cluster:
        await cluster['c'].execute('add', 1)
        cluster.network.cut_off('c')
        reset = asyncio.create_task(cluster['c'].operations.reset())
        await asyncio.sleep(HEARTBEAT)
        await cluster['c'].stop()
        with pytest.raises(errors.NodeStopped):
            await reset
        assert cluster.ledgers['c'].entries == [1]
