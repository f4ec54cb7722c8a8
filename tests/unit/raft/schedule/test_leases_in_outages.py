"""Time without a leader does not count for leases and locks, because nobody can renew them."""

import asyncio
from typing import Any

import pytest

from consensual.machines import KeyValueStore, Lock
from consensual.raft.commands.built_in import OPEN_LEASE
from consensual.raft.errors import LeaseLost
from tests.support.marks import in_virtual_time
from tests.unit.raft.schedule.agenda import Agendas, agendas

pytestmark = in_virtual_time

TTL, OUTAGE = 20.0, 60.0

ERROR = 3.0
"""Seconds in which a leader notices that it has lost its majority, and nodes see a new one."""


def now() -> float:
    return asyncio.get_running_loop().time()


async def lose_majority(cluster: Agendas) -> None:
    """Separate all nodes for `OUTAGE`. Return when they have a leader again."""
    for name in cluster.nodes:
        cluster.network.cut_off(name)
    await asyncio.sleep(OUTAGE)
    cluster.network.heal()
    await cluster.until_led('abc')


class NodeLease:
    """A lease of a node, whose holder has died."""

    machine: Any = None

    async def open(self, cluster: Agendas) -> None:
        self.id, _ = await cluster['a'].execute(OPEN_LEASE, {'group': 'dead', 'ttl': TTL})

    async def exists(self, cluster: Agendas) -> bool:
        await cluster['b'].ensure_linearizable()
        return cluster['b'].schedule.has_lease(self.id)


class StoreLease:
    """A lease of a `KeyValueStore`, whose holder has died."""

    machine = KeyValueStore

    async def open(self, cluster: Agendas) -> None:
        await cluster['a'].execute('grant', {'id': 1, 'ttl': TTL})

    async def exists(self, cluster: Agendas) -> bool:
        return (await cluster['b'].query('lease', {'id': 1}))['ttl'] is not None


class HeldLock:
    """A lock with a `ttl` of its own, whose holder has died."""

    machine = Lock

    async def open(self, cluster: Agendas) -> None:
        await cluster['a'].execute('acquire', {'name': 'x', 'owner': 'dead', 'ttl': TTL})

    async def exists(self, cluster: Agendas) -> bool:
        request = {'name': 'x', 'owner': 'other', 'ttl': TTL}
        return bool((await cluster['b'].execute('acquire', request))['owner'] == 'dead')


for_all_kinds = pytest.mark.parametrize('kind', [NodeLease, StoreLease, HeldLock])


def cluster_for(kind: Any) -> Any:
    return agendas('abc', *filter(None, [kind.machine]), heartbeat=0.2)


@for_all_kinds
@pytest.mark.more
async def test_lease_has_as_much_time_after_an_outage_as_before(kind: Any) -> None:
    """Also in an idle cluster, and on a node that knows the outage only from a snapshot."""
    async with cluster_for(kind) as cluster:
        await (lease := kind()).open(cluster)
        await asyncio.sleep(TTL / 2)
        await lose_majority(cluster)
        end = now() + TTL / 2
        assert await lease.exists(cluster)
        await (follower := cluster.followers[0]).take_snapshot()
        await cluster.recover(cluster.name_of(follower)).start()
        await asyncio.sleep(end - ERROR - now())
        assert await lease.exists(cluster)
        assert len((await cluster.leader.verify()).agreeing) == 3
        await asyncio.sleep(ERROR + 1)
        assert not await lease.exists(cluster)


@for_all_kinds
@pytest.mark.more
async def test_frequent_elections_do_not_keep_a_lease_alive(kind: Any) -> None:
    async with cluster_for(kind) as cluster:
        await (lease := kind()).open(cluster)
        for _ in range(int(TTL / 4) + 1):
            await asyncio.sleep(4)
            old = cluster.name_of(cluster.leader)
            cluster.network.cut_off(old)
            await cluster.until_led({*'abc'} - {old})
            cluster.network.heal()
        await cluster.until_led('abc')
        assert not await lease.exists(cluster)


@for_all_kinds
async def test_follower_that_comes_and_goes_does_not_postpone_a_lease(kind: Any) -> None:
    async with cluster_for(kind) as cluster:
        await (lease := kind()).open(cluster)
        for _ in range(int(TTL / 4)):
            cluster.network.cut_off('c')
            await asyncio.sleep(3)
            cluster.network.heal()
            await asyncio.sleep(1.1)
        assert not await lease.exists(cluster)


async def test_holder_gives_up_at_its_own_deadline_during_an_outage() -> None:
    async with cluster_for(NodeLease) as cluster:
        start, outage = now(), None
        with pytest.raises(LeaseLost):  # noqa: PT012
            async with cluster['b'].lease(ttl=TTL):
                outage = asyncio.create_task(lose_majority(cluster))
                await asyncio.Event().wait()
        assert now() - start < TTL + ERROR
        await outage


async def test_outage_does_not_postpone_timers() -> None:
    async with cluster_for(NodeLease) as cluster:
        await cluster['a'].execute('set', [[OUTAGE / 2, 'note', 'due']])
        await lose_majority(cluster)
        await cluster.until(lambda: cluster.machines['a'].values == ['due'], 1)


@pytest.mark.more
async def test_outage_does_not_postpone_the_ttl_of_a_key() -> None:
    async with cluster_for(StoreLease) as cluster:
        await cluster['a'].execute('put', {'key': 'a', 'value': 1, 'ttl': OUTAGE / 2})
        await lose_majority(cluster)
        await asyncio.sleep(1)
        assert await cluster['a'].query('get', {'key': 'a'}) is None


async def test_remaining_time_of_a_lease_goes_down_without_writes_but_not_in_an_outage() -> None:
    async with cluster_for(StoreLease) as cluster:

        async def remaining() -> Any:
            await (node := cluster['b']).ensure_linearizable()
            parameters = {'id': 1, 'time': node.operations.lease_time}
            return (await node.query('lease', parameters))['remaining']

        await StoreLease().open(cluster)
        await asyncio.sleep(5)
        assert await remaining() == pytest.approx(TTL - 5, abs=0.1)
        await lose_majority(cluster)
        assert TTL - 5 - ERROR < await remaining() < TTL - 4
