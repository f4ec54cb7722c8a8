"""Each kind of call does in an outage what the table in the client's guide says."""

import asyncio
import math
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import pytest

from consensual import (
    BulkFailed,
    LeaseLost,
    LockLost,
    Node,
    NoLeader,
    OutcomeUnknown,
    Store,
    prepare,
    retry_temporary,
    with_timeout,
)
from consensual.collections import Barrier, Counter, Cron, Group, Queue, Schedule, Semaphore
from consensual.machines import KeyValueStore, watch
from consensual.testing import Simulation
from tests.support.pages import ROOT

OUTAGE = 40
RECOVERY = 20
"""Seconds for an election, and for the leases that were lost in the outage to expire."""

BEFORE, AT_THE_START, DURING = -1, 0, 10
"""When a call is made, in seconds after the start of the outage."""

AT_TIMEOUT = 4.8, 5.2
SOON_AFTER_TIMEOUT = 4.8, 11.2
"""The seconds after which a call with a timeout of 5 s raises."""


@dataclass
class World:
    counter: Counter = field(default_factory=Counter)
    queue: Queue[int] = field(default_factory=Queue)
    permits: Semaphore = field(default_factory=lambda: Semaphore(1))
    group: Group[int] = field(default_factory=Group)
    alone: Barrier = field(default_factory=lambda: Barrier(1))
    pair: Barrier = field(default_factory=lambda: Barrier(2))
    cron: Cron = field(default_factory=Cron)


@dataclass
class Trial:
    """A call, and how it must end.

    call: gets the cluster or client, and its `World`.
    error: None if the call must wait through the outage, and then succeed.
    after: the least and the most seconds until the error, from the call or the outage, if later.
    """

    call: Callable
    error: type[Exception] | None = None
    after: tuple[float, float] = AT_TIMEOUT
    starts: tuple[float, ...] = AT_THE_START, DURING


async def enter(block, seconds=0):
    async with block:
        await asyncio.sleep(seconds)


async def drain(items):
    async for _ in items:
        pass


async def within(seconds, call):
    async with asyncio.timeout(seconds):
        await call


async def after_the_outage(call):
    await asyncio.sleep(OUTAGE + 5)
    await call()


async def see_a_change(items, change):
    """Iterate until an item is true, which the change after the outage brings about."""
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(after_the_outage(change))
        while not await anext(items):
            pass


async def wait_behind_a_holder(make_block):
    """The holder loses its lease in the outage, so the waiter's turn comes after that."""

    async def hold():
        with suppress(LockLost, LeaseLost):
            await enter(make_block(), math.inf)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(hold())
        await asyncio.sleep(0.5)
        await enter(make_block())


async def take_a_later_job(_, world):
    await asyncio.gather(enter(world.queue.take()), after_the_outage(partial(world.queue.put, 1)))


async def wait_for_a_later_end(_, world):
    job = await world.queue.put(1, delay=3600, keep=3600)
    await asyncio.gather(world.queue.wait(job), after_the_outage(partial(world.queue.cancel, job)))


async def put_as_the_outage_begins(_, world):
    """With several callers, one of them has a command in flight at that moment."""

    async def keep_putting():
        while True:
            await world.queue.put(1)

    await asyncio.sleep(-BEFORE - 0.1)
    await asyncio.gather(*(keep_putting() for _ in range(5)))


async def hold_a_job(_, world):
    await world.queue.put(1)
    await enter(world.queue.take(), math.inf)


async def run_a_job_twice(start, make_due=None):
    """Return once a job that was cancelled within its `ttl` has started again."""
    clock = asyncio.get_running_loop().time
    durations, has_restarted = [], asyncio.Event()

    async def job(_):
        if durations:
            has_restarted.set()
            return
        began_at = clock()
        try:
            await asyncio.Event().wait()
        finally:
            durations.append(clock() - began_at)

    async with asyncio.TaskGroup() as tasks:
        runner = tasks.create_task(start(job))
        await asyncio.sleep(0.4)
        if make_due is not None:
            await make_due()
        await has_restarted.wait()
        assert not runner.done()
        runner.cancel()
    assert durations[0] < 10


def add_in_bulk(handle, world, **options):
    return drain(handle.execute_many([prepare(world.counter.add)(1)], **options))


def watch_keys(handle):
    return watch(handle.query, 'key') if isinstance(handle, Node) else handle.watch('key')


def trials_of_a_block(make_block):
    """`make_block` gets the handle, the world, and the options of the call."""
    return [
        Trial(lambda *at: enter(make_block(*at))),
        Trial(lambda *at: wait_behind_a_holder(partial(make_block, *at)), starts=(BEFORE,)),
        Trial(lambda *at: enter(make_block(*at, timeout=5)), TimeoutError, SOON_AFTER_TIMEOUT),
    ]


def trial_of_a_body(make_block, error):
    return Trial(lambda *at: enter(make_block(*at), math.inf), error, (0, 9), starts=(BEFORE,))


KEYS = 'a watch of keys'
NAMED = "`put` of a store's queue"
ROWS = {
    'a command': [
        Trial(lambda _, world: world.counter.add(1), OutcomeUnknown, starts=(AT_THE_START,)),
        Trial(lambda _, world: world.counter.add(1), NoLeader, starts=(DURING,)),
        Trial(lambda _, world: with_timeout(world.counter.add, 300)(1)),
        Trial(lambda _, world: retry_temporary(partial(world.counter.add, 1))),
    ],
    'a query': [
        Trial(lambda _, world: world.counter.get(), NoLeader),
        Trial(lambda _, world: with_timeout(world.counter.get, 300)()),
        Trial(lambda _, world: retry_temporary(world.counter.get)),
    ],
    '`execute_many`': [Trial(add_in_bulk, BulkFailed), Trial(partial(add_in_bulk, timeout=300))],
    'a watch of a query': [
        Trial(
            lambda handle, world: drain(handle.watch(world.counter.get)),
            NoLeader,
            (4, 9),  # a client's last sign of life can be a second old
            starts=(BEFORE, DURING),
        ),
        Trial(
            lambda handle, world: see_a_change(
                handle.watch(with_timeout(world.counter.get, math.inf)),
                partial(world.counter.add, 1),
            ),
            starts=(BEFORE, DURING),
        ),
    ],
    KEYS: [
        Trial(
            lambda handle, _: see_a_change(
                watch_keys(handle), partial(handle.execute, 'put', {'key': 'key', 'value': 1})
            ),
            starts=(BEFORE, DURING),
        ),
        Trial(lambda handle, _: within(5, anext(watch_keys(handle))), TimeoutError),
    ],
    NAMED: [
        Trial(lambda it, _: it.queue('a').put(1), NoLeader, SOON_AFTER_TIMEOUT, starts=(DURING,)),
        Trial(lambda it, _: with_timeout(it.queue('a').put, 300)(1), starts=(DURING,)),
    ],
    "a part's `put`, and other commands with a condition": [
        Trial(lambda _, world: world.queue.put(1), starts=(DURING,)),
        Trial(put_as_the_outage_begins, OutcomeUnknown, (4.8, 6), starts=(BEFORE,)),
        Trial(
            lambda _, world: with_timeout(world.queue.put, 5)(1),
            TimeoutError,
            SOON_AFTER_TIMEOUT,
            starts=(DURING,),
        ),
    ],
    '`lock`, `acquire`, `join`, `take`, `Queue.wait`': [
        *trials_of_a_block(lambda handle, _, **options: handle.lock('name', **options)),
        *trials_of_a_block(lambda _, world, **options: world.permits.acquire(**options)),
        *trials_of_a_block(lambda _, world, **options: world.group.join('name', 1, **options)),
        Trial(take_a_later_job, starts=(BEFORE, DURING)),
        Trial(
            lambda _, world: enter(world.queue.take(timeout=5)), TimeoutError, SOON_AFTER_TIMEOUT
        ),
        Trial(wait_for_a_later_end, starts=(BEFORE,)),
        Trial(lambda _, world: world.queue.wait(1)),
        Trial(lambda _, world: world.queue.wait(1, timeout=5), TimeoutError),
    ],
    '`Barrier.wait`': [
        Trial(lambda _, world: world.alone.wait()),
        Trial(lambda _, world: world.pair.wait(), LeaseLost, (0, 9), starts=(BEFORE,)),
        Trial(lambda _, world: world.alone.wait(timeout=5), TimeoutError, SOON_AFTER_TIMEOUT),
    ],
    '`lease`': [
        Trial(lambda handle, _: enter(handle.lease())),
        Trial(lambda handle, _: within(5, enter(handle.lease())), TimeoutError, SOON_AFTER_TIMEOUT),
    ],
    'the body of a lock, a lease, `acquire`, `join` or `take`': [
        trial_of_a_body(lambda handle, _: handle.lock('name'), LockLost),
        trial_of_a_body(lambda handle, _: handle.lease(), LeaseLost),
        trial_of_a_body(lambda _, world: world.permits.acquire(), LeaseLost),
        trial_of_a_body(lambda _, world: world.group.join('name', 1), LeaseLost),
        Trial(hold_a_job, LeaseLost, (0, 9), starts=(BEFORE,)),
        Trial(lambda handle, _: enter(handle.lock('long', ttl=120), OUTAGE + 5), starts=(BEFORE,)),
    ],
    '`work`, `run_exclusively`, `Cron.run`': [
        Trial(
            lambda _, world: run_a_job_twice(world.queue.work, partial(world.queue.put, 1)),
            starts=(BEFORE,),
        ),
        Trial(
            lambda handle, _: run_a_job_twice(partial(handle.run_exclusively, 'name', every=1)),
            starts=(BEFORE,),
        ),
        Trial(
            lambda _, world: run_a_job_twice(
                lambda job: world.cron.run(Schedule('name', '@yearly', job)),
                partial(world.cron.trigger, 'name'),
            ),
            starts=(BEFORE,),
        ),
        Trial(
            lambda handle, _: handle.run_exclusively(
                'long', lambda _: asyncio.sleep(OUTAGE + 5), ttl=120
            ),
            starts=(BEFORE,),
        ),
    ],
}
"""The trials of each row, by its first cell."""


def read_table() -> dict[str, str]:
    page = (ROOT / 'docs' / 'guides' / 'client.md').read_text(encoding='utf-8')
    section = page.partition('\n## Calls in an outage\n')[2].partition('\n## ')[0]
    _, *rows = re.findall(r'^\| (.*?) \| (.*) \|$', section, re.MULTILINE)
    return dict(rows)


def run_trials(machine, trials, caller, fault):
    """Return a description of each call that did not end as its trial demands."""
    with Simulation(machine, heartbeat=0.3, is_watched=False, is_traced=False) as simulation:
        nodes = simulation.start_cluster(3)
        simulation.run(2)
        leader = simulation.leader
        follower, other = (node for node in nodes if node is not leader)
        if caller == 'client':
            process = handle = simulation.client()
            world = process.object(World)
        else:
            process, world = follower, follower.machine
            handle = follower.node if machine is KeyValueStore else follower.cluster
        # A client connects and opens its session with the first command.
        if machine is Store:
            first = handle.queue('a').resume()
        elif machine is KeyValueStore:
            first = handle.execute('delete', {'key': 'a'})
        else:
            first = world.counter.add(0)
        process.call(first).result()
        began_at = simulation.now - BEFORE
        calls, ended_at = [], {}

        async def make(number, trial):
            try:
                await trial.call(handle, world)
            finally:
                ended_at[number] = simulation.now - began_at

        def make_calls(start):
            for trial in trials:
                if start in trial.starts:
                    calls.append((trial, start, process.spawn('call', make(len(calls), trial))))

        make_calls(BEFORE)
        simulation.run(-BEFORE)
        if fault == 'no majority':
            leader.crash()
            other.crash()
        else:
            simulation.isolate(process.name)
        make_calls(AT_THE_START)
        simulation.run(DURING)
        make_calls(DURING)
        simulation.run(OUTAGE - DURING)
        if fault == 'no majority':
            leader.restart()
            other.restart()
        else:
            simulation.heal()
        simulation.run_until(lambda: len(ended_at) == len(calls), RECOVERY)
        return [
            f'trial {trials.index(trial)} from {start} s to {ended_at.get(number)} s: {call}'
            for number, (trial, start, call) in enumerate(calls)
            if not (call.is_done and is_expected(trial, start, ended_at[number], call.error))
        ]


def is_expected(trial, start, end, error):
    if trial.error is None:
        return error is None and end >= OUTAGE
    least, most = trial.after
    return isinstance(error, trial.error) and least <= end - max(start, 0) <= most


def test_each_row_of_the_table_has_trials() -> None:
    assert list(read_table()) == list(ROWS)


@pytest.mark.parametrize('row', ROWS)
def test_row_names_the_errors_of_its_trials(row: str) -> None:
    named = re.findall(r'`([A-Z][a-z]+[A-Z]\w+)`', read_table()[row])
    assert set(named) == {trial.error.__name__ for trial in ROWS[row] if trial.error is not None}


@pytest.mark.parametrize(
    ('caller', 'fault'),
    [
        ('client', 'no majority'),
        ('node', 'cut off'),
        pytest.param('client', 'cut off', marks=pytest.mark.long),
        pytest.param('node', 'no majority', marks=pytest.mark.long),
    ],
)
@pytest.mark.parametrize('row', ROWS)
def test_calls_wait_or_raise_as_their_row_says(row: str, caller: str, fault: str) -> None:
    machine = {KEYS: KeyValueStore, NAMED: Store}.get(row, World)
    assert run_trials(machine, ROWS[row], caller, fault) == []
