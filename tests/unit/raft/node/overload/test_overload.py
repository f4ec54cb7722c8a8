"""A node admits what it can apply in time, and refuses the rest before it enters the log."""

import asyncio
from collections import Counter
from contextlib import suppress
from itertools import count

import pytest

from consensual.machines import KeyValueStore, Lock
from consensual.raft import CommandHandler, Gauge
from consensual.raft.errors import BulkFailed, Overloaded
from tests.support.cluster import NodeCluster, delay
from tests.support.ledger import Ledger
from tests.support.limits import set_limits
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.unit.raft.node.overloading import COST, Workshop, outcome_of, rush

pytestmark = in_virtual_time


class Workshops(NodeCluster):
    def make(self, name, **options):
        return super().make(name, state_machine=Workshop(), **options)


@pytest.mark.parametrize('names', ['a', 'b', pytest.param('abc', marks=pytest.mark.more)])
@pytest.mark.more
async def test_surplus_is_refused_and_not_applied_while_a_lease_is_kept(names):
    async with Workshops() as cluster, cluster['c'].lease(ttl=3):
        rushes = (rush(lambda n=n: cluster[n].execute('work', COST), 60, 6) for n in names)
        for calls in (every := await asyncio.gather(*rushes)):
            outcomes = Counter(await asyncio.gather(*calls))
            assert outcomes.keys() == {'done', 'Overloaded'}
            assert outcomes['done'] >= 6 / COST / len(names)
        done = sum(call.result() == 'done' for calls in every for call in calls)
        assert await cluster['a'].execute('work', COST, timeout=0.2) == done + 1


async def test_latency_is_normal_within_one_timeout_after_a_rush():
    async with Workshops('a', heartbeat=1) as cluster:
        calls = await rush(lambda: cluster['a'].execute('work', COST), 60, 8)
        await asyncio.sleep(3)
        await cluster['a'].execute('work', COST, timeout=2 * COST)
        await asyncio.wait(calls)


async def test_refusals_are_counted_and_are_a_problem_for_a_minute():
    async with Workshops('a', heartbeat=5) as cluster:
        node = cluster['a']
        await node.execute('work', 1)
        calls = [outcome_of(node.execute('work', 1, timeout=2.1)) for _ in range(5)]
        assert await asyncio.gather(*calls) == ['done'] * 2 + ['Overloaded'] * 3
        assert Gauge('refused_commands_total', 3) in node.inspect()
        assert [each.kind for each in node.problems()] == ['overload']
        await asyncio.sleep(60)
        assert node.problems() == []


@pytest.mark.parametrize('timeout', [0.2, 5])
@pytest.mark.parametrize('is_known', [False, True])
@needs_virtual_time
async def test_burst_that_needs_half_of_the_timeout_is_applied_in_order(timeout, is_known):
    async with Workshops('a') as cluster:
        node, cost = cluster['a'], timeout / 2 / 300
        await node.execute('work' if is_known else 'add', cost)
        calls = [node.execute('work', cost, timeout=timeout) for _ in range(300)]
        assert await asyncio.gather(*calls) == [*range(2, 302)]


@pytest.mark.parametrize('timeout', [1, 5, 30])
@needs_virtual_time
async def test_burst_that_needs_nine_tenths_of_the_timeout_completes_beside_other_calls(timeout):
    async with Workshops('a', heartbeat=1) as cluster:
        node = cluster['a']
        cost = 0.9 * timeout / 100
        await node.execute('work', cost)
        burst = asyncio.gather(
            *(outcome_of(node.execute('work', cost, timeout=timeout)) for _ in range(100))
        )
        await asyncio.sleep(0.7 * timeout)
        await node.execute('add', timeout=timeout)
        assert Counter(await burst) == {'done': 100}


async def test_one_slow_command_makes_no_other_fail():
    async with Workshops() as cluster:
        cluster.network.add(delay(0.05))
        node = cluster['b']
        slow = asyncio.create_task(node.execute('work', 2.4))
        calls = await rush(lambda: node.execute('work', 0), 100, 4)
        assert {*await asyncio.gather(*calls)} == {'done'}
        await slow


@pytest.mark.parametrize(
    ('machine', 'action', 'parameters'),
    [
        (Ledger, 'finish', None),
        (Lock, 'release', {'name': 'printer', 'token': 1}),
        (KeyValueStore, 'keep_alive', {'id': 1}),
    ],
)
async def test_urgent_commands_and_those_of_operators_overtake(machine, action, parameters):
    processors = {'work': asyncio.sleep, 'finish': CommandHandler(str, urgent=True)}
    async with NodeCluster('a', state_machine=machine(), processors=processors) as cluster:
        node = cluster['a']
        calls = await rush(lambda: node.execute('work', COST), 100, 1)
        assert await outcome_of(node.execute('work', COST, timeout=0.5)) == 'Overloaded'
        await node.execute(action, parameters, timeout=0.5)
        await node.operations.administer('work', COST, timeout=0.5)
        await asyncio.wait(calls)


async def test_commands_of_callers_that_gave_up_still_count():
    async def give_up():
        with suppress(TimeoutError):
            await asyncio.wait_for(cluster['a'].execute('work', COST), 0.09)

    async with Workshops('a') as cluster:
        await rush(give_up, 100, 4)
        await cluster['a'].execute('finish', timeout=0.5)


@pytest.mark.more
async def test_slow_commits_end_in_refusals_too(monkeypatch):
    set_limits(monkeypatch, pending_limit=4)
    async with NodeCluster() as cluster:
        cluster.network.add(delay(0.2))
        calls = await rush(lambda: cluster['a'].execute('add'), 60, 8)
        assert {*await asyncio.gather(*calls)} == {'done', 'Overloaded'}


async def test_bulk_call_behind_a_long_backlog_is_refused():
    async with Workshops('a') as cluster:
        node = cluster['a']
        assert [each.result() async for each in node.execute_many([('add', 1)])] == [1]
        slow = asyncio.create_task(node.execute('work', 10, timeout=20))
        await asyncio.sleep(3)
        with pytest.raises(BulkFailed) as raised:
            await anext(node.execute_many([('add', 2)]))
        assert isinstance(raised.value.__cause__, Overloaded)
        await slow
        assert await node.query('entries') == [1, 10]


@pytest.mark.parametrize('name', ['a', 'b'])
async def test_outage_is_no_overload_and_keeps_the_order(name):
    async with NodeCluster() as cluster:
        node, numbers = cluster[name], count(1)
        await node.execute('add', 0)
        cluster.network.cut_off(name)
        calls = await rush(lambda: node.execute('add', next(numbers), timeout=3.9), 10, 3)
        cluster.network.heal()
        assert {*await asyncio.gather(*calls)} == {'done'}
        assert await node.query('entries') == [*range(31)]


async def test_steady_callers_with_a_long_backlog_are_all_served():
    async def work():
        for _ in range(3):
            await cluster['a'].execute('work', COST)

    async with Workshops('a', heartbeat=1) as cluster:
        await asyncio.gather(*(work() for _ in range(70)))  # a backlog of 3.5 s
        assert len(cluster.ledgers['a'].entries) == 210


@needs_virtual_time
async def test_urgent_command_overtakes_a_burst_whose_callers_are_patient():
    async with Workshops('a', heartbeat=1) as cluster:
        node = cluster['a']
        await node.execute('work', COST)
        burst = asyncio.gather(*(node.execute('work', COST, timeout=60) for _ in range(40)))
        await asyncio.sleep(COST)
        await node.execute('finish', timeout=1)
        await burst


@pytest.mark.parametrize('delayed', ['handler', 'commit'])
@needs_virtual_time
async def test_command_with_less_time_than_an_earlier_one_has_waited_is_refused(delayed):
    async with Workshops('ab', heartbeat=2) as cluster:
        await cluster['b'].execute('add')
        if delayed == 'commit':
            cluster.network.add(delay(8), sender='a')
        earlier = cluster['a' if delayed == 'handler' else 'b'].execute('work', 8, timeout=30)
        waiting = asyncio.create_task(earlier)
        await asyncio.sleep(5)
        assert await outcome_of(cluster['b'].execute('add', timeout=1)) == 'Overloaded'
        await waiting
