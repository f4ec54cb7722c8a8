"""After failed messages, a stopping node still waits for each command that can get a result."""

import asyncio

import pytest

from consensual import OutcomeUnknown
from consensual.storage import MemoryStorage
from tests.support.cluster import NodeCluster, cut, delay, lose_reply
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = [*in_virtual_time, needs_virtual_time]

HEARTBEAT = 1.0
MOMENT = HEARTBEAT / 100


def once(fault):
    """Return a fault that affects only the first message."""
    faults = iter([fault])

    def apply(deliver):
        current = next(faults, delay(0))
        return current(deliver)

    return apply


async def propose(node, action='add', parameters='proposed'):
    call = asyncio.create_task(node.execute(action, parameters))
    await asyncio.sleep(MOMENT)
    assert not call.done()
    return call


async def test_failure_before_the_stop_proves_no_outage():
    async with NodeCluster(heartbeat=HEARTBEAT) as cluster:
        await cluster['a'].execute('add', 'first')
        cluster.network.cut_off('a')
        call = await propose(cluster['a'])
        cluster.network.heal()
        await cluster['a'].stop()
        assert await call == 2


async def test_one_failed_ping_proves_no_outage():
    async with NodeCluster(heartbeat=HEARTBEAT) as cluster:
        await cluster['c'].execute('add', 'first')
        cluster.network.add(delay(10 * MOMENT), sender='a')
        cluster.network.add(lose_reply, sender='c', receiver='a')
        cluster.network.add(once(cut), sender='c', receiver='b')
        call = await propose(cluster['c'])
        await cluster['c'].stop()
        assert await call == 2


async def test_follower_that_reaches_only_the_leader_waits():
    async with NodeCluster('abcde', heartbeat=HEARTBEAT) as cluster:
        await cluster['e'].execute('add', 'first')
        cluster.network.split('e', 'bcd')
        cluster.network.add(delay(10 * MOMENT), sender='a')
        cluster.network.add(once(lose_reply), sender='e', receiver='a')
        call = await propose(cluster['e'])
        await cluster['e'].stop()
        assert await call == 2


async def test_last_node_waits_for_its_own_write_if_that_completes_a_majority():
    write_time = 0
    storages = {'a': MemoryStorage(durable_after=lambda: asyncio.sleep(write_time))}
    async with NodeCluster('ab', heartbeat=HEARTBEAT, storages=storages) as cluster:
        await cluster['a'].execute('add', 'first')
        write_time = 10 * MOMENT
        acknowledged = await propose(cluster['a'])
        await cluster['b'].stop()
        lost = await propose(cluster['a'])
        await cluster['a'].stop()
        assert await acknowledged == 2
        with pytest.raises(OutcomeUnknown):
            await lost


async def test_last_node_waits_only_until_it_has_applied_what_is_committed():
    clock = asyncio.get_running_loop().time
    processors = {'sleep': asyncio.sleep}
    async with NodeCluster(
        'ab', heartbeat=HEARTBEAT, state_machine=None, processors=processors
    ) as cluster:
        leader = cluster['a']
        for name in 'ab':
            await cluster[name].execute('sleep', 0)
        committed = await propose(leader, 'sleep', 10 * MOMENT)
        # The last committed command has no caller on the leader.
        foreign = await propose(cluster['b'], 'sleep', 10 * MOMENT)
        cluster.network.cut_off('b')
        lost = await propose(leader, 'sleep', 0)
        began_at = clock()
        await leader.stop()
        assert clock() - began_at < HEARTBEAT / 2
        await asyncio.gather(committed, foreign)
        with pytest.raises(OutcomeUnknown):
            await lost
