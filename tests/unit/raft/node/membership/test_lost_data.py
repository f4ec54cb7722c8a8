"""Voters that lost their data do not vote until they are re-admitted (design §4, Lost data).

A node that starts without its data is a new *incarnation*: a node with the same URL and a new
random id. Until the leader re-admits it, it is detached: not a member of a cluster.

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio
import logging

import pytest

from consensual.http.rest.routes import why_not_ready
from consensual.raft import NodeStatus
from consensual.raft.errors import NotMember
from tests.support.cluster import ELECTION_TIMEOUT, NodeCluster, names_of, urls_of
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


def lose_data(cluster: NodeCluster, name: str) -> None:
    """Crash a node, and create an empty one with the same URL."""
    cluster.crash(name)
    cluster.make(name)


def membership_of(status: NodeStatus) -> tuple[str, str, bool]:
    """Return the names of the voters and of the learners, and whether no change is in progress."""
    return names_of(status.voters), names_of(status.learners), status.stable


async def test_voter_that_lost_its_data_is_readmitted_automatically(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The new incarnation is added as a learner, and then replaces the old one as a voter."""
    async with NodeCluster('abc') as cluster:
        assert await cluster['a'].execute('add', 1) == 1
        leader = cluster.name_of(cluster.leader)
        lost = next(name for name in 'abc' if name != leader)
        seen: list[tuple[str, str, bool]] = []

        async def watch() -> None:
            seen.append(membership_of(cluster[leader].status))
            async for status in cluster[leader].watch():
                if membership_of(status) != seen[-1]:
                    seen.append(membership_of(status))

        watching = asyncio.create_task(watch())
        lose_data(cluster, lost)
        await cluster[lost].start()
        await cluster.until(lambda: ('abc', '', True) in seen[2:] and seen[-1] == seen[0])
        watching.cancel()
        assert seen == [
            ('abc', '', True),
            ('abc', lost, False),  # the new incarnation is a learner
            ('abc', '', False),  # C_old,new: the joint change replaces the old incarnation
            ('abc', '', True),
        ]
        assert await cluster[lost].execute('add', 2) == 2
        await cluster.until_equal()
        assert cluster.ledgers[lost].entries == [1, 2]
        warning = f'{lost} lost its data: it will not vote until it has caught up'
        assert [it.levelno for it in caplog.records if warning in it.message] == [logging.WARNING]


@pytest.mark.parametrize('by', 'ab')
async def test_voter_that_lost_its_data_can_be_detached_and_attached_again(by: str) -> None:
    """An operator need not wait for the automatic readmission.

    The node opens a new session. In the old one, its command would get an earlier result.
    """
    async with NodeCluster('abc') as cluster:
        for number in range(10):
            assert await cluster['c'].execute('add', number) == number + 1
        lose_data(cluster, 'c')
        text = await cluster[by].attach_nodes(urls_of('c'))
        assert 'c is a member' in str(text)
        assert await cluster[by].detach_nodes(urls_of('c')) is None
        assert await cluster[by].attach_nodes(urls_of('c')) is None
        await cluster.until_equal()
        assert cluster.ledgers['c'].entries == [*range(10)]
        assert names_of(cluster['c'].status.voters) == 'abc'
        cluster.network.cut_off('b')
        assert await cluster['c'].execute('add', 10) == 11, 'c does not count in the majority'


async def test_node_with_old_data_refuses_calls_until_a_majority_readmits_it() -> None:
    """Its storage went back in time, as after restoring a backup.

    The node is not ready. Its errors say that it joins again once the others run. Afterwards, it
    has all acknowledged commands.
    """
    async with NodeCluster('abc') as cluster:
        assert await cluster['c'].execute('add', 'first') == 1
        old_copy = cluster.storages['c'].copy_after_crash()
        for number in range(5):
            assert await cluster['a'].execute('add', number) == number + 2
        await cluster.until_equal()
        cluster.crash('c')
        node = cluster.make('c', storage=old_copy)
        cluster.network.cut_off('b')
        await node.start()
        await cluster.until(lambda: node.status.awaits_readmission, seconds=4 * ELECTION_TIMEOUT)
        assert 'out of date' in str(why_not_ready(node))
        with pytest.raises(NotMember, match='joins again once'):
            await node.execute('add', 'lost?')
        with pytest.raises(NotMember, match='joins again once'):
            await node.ensure_linearizable()
        assert 'ask a member to detach it' in str(await node.detach())
        cluster.network.heal()
        await cluster.until_equal()
        assert (node.status.role, node.status.awaits_readmission) == ('follower', False)
        assert cluster.ledgers['c'].entries == ['first', *range(5)]
        assert why_not_ready(node) is None
