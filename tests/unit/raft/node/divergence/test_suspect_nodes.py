"""A node that had diverged gives no result from its state until that is found to be right."""

import asyncio

import pytest

from consensual.raft import MessageKind
from consensual.raft.calls.bulk import Round
from consensual.raft.errors import OutcomeUnknown
from tests.support.cluster import cut, delay, hang, url_of, urls_of
from tests.support.limits import set_limits
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.support.waiting import until
from tests.unit.raft.node.callers import (
    CALLERS,
    CLIENTS,
    LOCAL,
    ClientSingle,
    keep_a_learner,
    start,
)
from tests.unit.raft.node.diverging import Counters, restart_after_a_wrong_state

pytestmark = [*in_virtual_time, needs_virtual_time]


async def count_in_every_way(node):
    return [await start(kind(node).execute('count', timeout=30)) for kind in CALLERS]


async def move_clients_to(node, cluster):
    clients = [kind(cluster['a']) for kind in CLIENTS]
    for client in clients:
        await client.execute('ignore')
        client.node = node
    return clients


async def outcomes_of(calls):
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    return [type(each) if isinstance(each, Exception) else each for each in outcomes]


async def catch_up_by_a_snapshot(cluster, meanwhile=None):
    """Cut d off, await something, and return when d has restored a snapshot."""
    rule = cluster.network.add(cut, receiver='d')
    if meanwhile is not None:
        await meanwhile
    await asyncio.sleep(7)  # until the leader keeps no entries for d
    for _ in range(14):
        await cluster['a'].execute('ignore')
    await cluster['a'].take_snapshot()
    cluster.network.remove(rule)
    await cluster.until(lambda: cluster.counters['d'].restores)


async def suspect(cluster, value=0):
    cluster.options['snapshot_every'] = 1000  # d must not store its wrong state
    node = await restart_after_a_wrong_state(cluster, value)
    await cluster.until_equal()
    return node


async def evict_all_sessions(cluster):
    for _ in range(6):
        await cluster['a'].client_sessions.open_session(5).future


@pytest.fixture(autouse=True)
def small_session_table(monkeypatch):
    set_limits(monkeypatch, session_limit=6)


@pytest.mark.more
async def test_held_commands_are_not_repeated_after_an_eviction_and_a_new_leader():
    async with Counters(heartbeat=1) as cluster:
        node = await suspect(cluster)
        calls = await count_in_every_way(node)
        calls.append(await start(node.ensure_linearizable(timeout=30)))
        await evict_all_sessions(cluster)
        await cluster['a'].operations.transfer_leadership(url_of('b'))
        await asyncio.sleep(1)
        assert not any(call.done() for call in calls)
        cluster.network.heal()
        assert await outcomes_of(calls) == [2, 3, 4, 5, None]
        assert await node.query('value') == 5


@pytest.mark.parametrize('is_evicted', [False, True])
@pytest.mark.more
async def test_results_from_a_state_that_a_snapshot_has_replaced_are_never_returned(is_evicted):
    async with Counters(snapshot_every=12, heartbeat=1) as cluster:
        node = await suspect(cluster)
        cluster.counters['d'].bias = 100
        calls = await count_in_every_way(node)
        await catch_up_by_a_snapshot(cluster, evict_all_sessions(cluster) if is_evicted else None)
        cluster.network.heal()
        assert await node.query('value', timeout=25) == 5
        await node.stop()  # ends the calls that would time out
        for right, outcome in enumerate(await outcomes_of(calls), 2):
            assert outcome in (right, OutcomeUnknown)


@pytest.mark.more
async def test_reset_ends_the_suspicion():
    async with Counters(heartbeat=1) as cluster:
        node = await suspect(cluster, 100)
        await node.operations.leave()
        async with asyncio.timeout(5):
            await node.operations.reset()
        assert await node.query('value', consistency='local') == 0


@pytest.mark.more
async def test_results_in_a_snapshot_are_held_too():
    """The node treats all snapshots alike, and one from its own storage may be wrong."""

    async def count():
        calls.extend([await start(caller.execute('count')) for caller in callers])

    async with Counters(snapshot_every=12, heartbeat=1) as cluster:
        node = await suspect(cluster)
        callers, calls = await move_clients_to(node, cluster), []
        await catch_up_by_a_snapshot(cluster, count())
        assert not any(call.done() for call in calls)
        cluster.network.heal()
        assert await outcomes_of(calls) == [2, 3]


@pytest.mark.more
async def test_held_command_that_another_node_has_sent_is_not_reported_as_unapplied():
    """On this node, it waits behind a proposal without a reply."""
    async with Counters(snapshot_every=12, heartbeat=1) as cluster:
        node = await suspect(cluster)
        cluster.network.add(hang, kinds=[MessageKind.PROPOSE])
        calls = []
        for client in await move_clients_to(node, cluster):
            # A single command would be sent when the proposal is repeated, so it ends before that.
            timeout = 2 if type(client) is ClientSingle else 30
            calls += [await start(client.execute('count', timeout=timeout)) for _ in range(2)]
            numbers = {'session': client.session, 'sequence': 2, 'lowest': 0, 'timeout': 5}
            await cluster['a'].client_sessions.execute('count', 'null', **numbers).future
        await cluster.until_equal()
        await catch_up_by_a_snapshot(cluster, evict_all_sessions(cluster))
        await node.stop()
        assert await outcomes_of(calls) == [OutcomeUnknown] * 4


@pytest.mark.more
async def test_round_whose_rest_is_rejected_does_not_report_its_held_start_as_unapplied():
    async with Counters(heartbeat=1) as cluster:
        node = await suspect(cluster)
        session = await node.client_sessions.open_session(5).future
        numbers = {'session': session, 'sequence': 0, 'lowest': 0, 'timeout': 30}
        cluster.network.add(delay(1), kinds=[MessageKind.PROPOSE])
        call = node.client_sessions.execute_round(Round(['count'] * 2, ['0'] * 2), **numbers)
        await cluster['a'].client_sessions.execute('count', '0', **numbers).future
        await evict_all_sessions(cluster)
        with pytest.raises(OutcomeUnknown):
            await asyncio.wait_for(call.future, 5)


@pytest.mark.more
@pytest.mark.parametrize('kind', LOCAL)
async def test_result_from_a_state_that_a_dropped_learner_has_erased_is_never_returned(kind):
    """Node d returns without its data, and finds in the log that it had diverged."""
    async with Counters(heartbeat=1) as cluster:
        await suspect(cluster)
        cluster.crash('d')
        node = cluster.make('d', peers=urls_of('abcd'))
        cluster.counters['d'].bias = 100
        keep_a_learner(cluster, 'd')
        call = await start(kind(node).execute('count', timeout=200))
        await cluster.until(lambda: cluster.counters['d'].value == 2)
        cluster.network.add(cut, receiver='d')
        await until(lambda: node.status.last_index == 0, 150, pause=1)
        cluster.counters['d'].bias = 0
        cluster.network.heal()
        assert await node.query('value', timeout=40) == 2
        await node.stop()
        assert await outcomes_of([call]) in ([2], [OutcomeUnknown])
