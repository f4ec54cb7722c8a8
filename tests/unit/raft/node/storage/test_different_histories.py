"""What an application sees if a member with an old copy of its storage elects a leader."""

import asyncio
from typing import Any

import pytest

from consensual.raft import Node
from consensual.raft.errors import InvariantViolated
from tests.support.cluster import ELECTION_TIMEOUT, NodeCluster, url_of
from tests.support.ledger import Ledger
from tests.support.marks import in_virtual_time
from tests.support.storages import FaultyStorage

pytestmark = in_virtual_time


class OwnExpire(Ledger):
    """Has a command that is named like the one which leaders send."""

    def __init__(self) -> None:
        super().__init__()
        self.processors['expire'] = self.add


class LeadersExpire(OwnExpire):
    """Implements `Expiring`, so that command is the one which leaders send."""

    next_expiry = None


class ClusterOf(NodeCluster):
    """Gives each node a new state machine of one class."""

    def __init__(self, machine: type[Ledger]) -> None:
        super().__init__()
        self.machine = machine

    def make(self, name: str, **options: Any) -> Node:
        return super().make(name, state_machine=self.machine(), **options)


async def part_histories(cluster: NodeCluster, *writes: str | None, action: str = 'add') -> None:
    """Let a and b commit what c misses. Then b goes back in time, and b and c elect without a."""
    await cluster['a'].execute('add', 'shared')
    await cluster.until_equal()
    old = cluster.storages['b'].copy_after_crash()
    cluster.crash('c')
    for write in writes:
        await cluster['a'].execute(action, write)
    if not writes:
        await cluster['a'].operations.transfer_leadership(url_of('b'))
    await cluster.until_equal('ab')
    cluster.crash('b')
    cluster.network.cut_off('a')
    await asyncio.sleep(4 * ELECTION_TIMEOUT)
    await cluster.make('b', storage=old).start()
    await cluster.recover('c').start()
    await cluster.until_led('bc')


async def meet_leader(cluster: NodeCluster) -> None:
    cluster.network.heal()
    await cluster.until(lambda: cluster['a'].status.failure)


async def test_node_that_left_can_continue_alone_with_its_writes() -> None:
    """The same `Node` can do so. Without a storage, a new one would lack the data."""
    async with NodeCluster() as cluster:
        await part_histories(cluster, 'only on a')
        await meet_leader(cluster)
        node = cluster['a']
        with pytest.raises(InvariantViolated, match='different histories'):
            await node.execute('add', 'refused')

        await node.start()
        await node.operations.solo()

        assert await node.query('entries', None) == ['shared', 'only on a']


@pytest.mark.parametrize(
    ('machine', 'failure'),
    [(OwnExpire, 'has left its cluster'), (LeadersExpire, 'would overwrite')],
)
async def test_command_named_expire_is_at_stake_unless_leaders_send_it(
    machine: type[Ledger], failure: str
) -> None:
    async with ClusterOf(machine) as cluster:
        await part_histories(cluster, None, action='expire')
        await meet_leader(cluster)
        assert failure in str(cluster['a'].status.failure)


async def test_both_sides_advise_to_keep_all_files() -> None:
    async with NodeCluster() as cluster:
        await part_histories(cluster, 'only on a')
        await meet_leader(cluster)

        await cluster.recover('a').start()
        await asyncio.sleep(10 * ELECTION_TIMEOUT)

        for node, kind in (cluster['a'], 'detached'), (cluster.leader, 'silent'):
            (problem,) = (problem for problem in node.problems() if problem.kind == kind)
            assert 'keep the files of all nodes' in problem.advice


async def test_start_after_an_overwrite_without_commands_asks_for_a_new_node() -> None:
    """The old state machine would skip the command that replaces an entry which it has applied."""
    async with NodeCluster() as cluster:
        await part_histories(cluster)
        await cluster['b'].execute('add', 'later')
        await meet_leader(cluster)

        with pytest.raises(InvariantViolated, match='make a new Node'):
            await cluster['a'].start()

        await cluster.recover('a').start()
        assert await cluster['a'].query('entries', None) == ['shared', 'later']


async def test_start_asks_for_a_new_node_if_the_node_could_not_store_that_it_left() -> None:
    storage = FaultyStorage()
    async with NodeCluster(storages={'a': storage}) as cluster:
        await part_histories(cluster, 'only on a')
        storage.write_error = OSError('the disk is gone')
        await meet_leader(cluster)
        assert 'StorageFailed' in str(cluster['a'].status.failure)
        storage.write_error = None

        with pytest.raises(InvariantViolated, match='make a new Node'):
            await cluster['a'].start()


async def test_stop_completes_the_write_of_a_node_that_is_leaving() -> None:
    storage = FaultyStorage(write_delay=ELECTION_TIMEOUT / 5)
    async with NodeCluster(storages={'a': storage}) as cluster:
        await part_histories(cluster, 'only on a')
        cluster.network.heal()
        await cluster.until(lambda: cluster['a'].status.role == 'detached')

        await cluster['a'].stop()

        await cluster['a'].start()
        await asyncio.sleep(4 * ELECTION_TIMEOUT)
        assert cluster['a'].status.role == 'detached'
