"""A burst costs time in proportion to its size, so that it causes no stall and no election.

Each row counts the function calls of one event, with N items and with 10 N. A scan of all items for
each item shows only if it calls a function or resumes a generator.
"""

import asyncio
from dataclasses import dataclass, field
from datetime import UTC, datetime

import pytest

from consensual import ClusterError, OutcomeUnknown, command, context, prepare, query, with_timeout
from consensual.collections import Cron, Queue, Schedule
from consensual.testing import Simulation
from tests.support.objects.workers import EMPTY, echo
from tests.support.work import count_calls

pytestmark = pytest.mark.more

MAX_GROWTH = 12
"""Ten times the items may cost this many times the calls. Heaps and batching need the margin."""

DELAY = 5
"""Seconds until a timer or a delayed job is due, and until a call or a lock waiter gives up."""


@dataclass
class App:
    total: int = 0
    jobs: Queue[int] = field(default_factory=Queue)
    cron: Cron = field(default_factory=Cron)

    @command
    def add(self) -> None:
        self.total += 1

    @command
    def set_timer(self, key: str) -> None:
        context().call_later(DELAY, self.add, key=key)

    @command
    def cancel_timer(self, key: str) -> None:
        context().cancel(key)

    @command(when=lambda self, total: self.total > total)
    def exceed(self, total: int) -> None:
        pass

    @query
    def read(self) -> int:
        return self.total


class Burst:
    """`size` tasks in one process, which is the 'leader', a 'follower' or a 'client'."""

    def __init__(self, simulation, place, item, size):
        self.simulation, self.item, self.size = simulation, item, size
        nodes = simulation.start_cluster(2 if place == 'follower' else 1)
        self.leader = nodes[0]
        self.host = simulation.client(timeout=2) if place == 'client' else nodes[-1]
        self.handle = self.host if place == 'client' else self.host.cluster
        self.app = self.handle.object(App)
        self.gate = asyncio.Event()
        self.entered = 0
        self.tasks = []
        self.run(self.app.add())  # opens the session

    def run(self, awaitable):
        return self.host.call(awaitable).result()

    def begin(self, interval=0):
        async def create():
            for number in range(self.size):
                self.tasks.append(asyncio.ensure_future(self.item(self, number)))
                if interval:
                    await asyncio.sleep(interval)

        self.run(create())
        self.simulation.run(0.5)

    def collect(self):
        self.run(asyncio.wait(self.tasks))
        return [task.result() for task in self.tasks]

    def run_for_each(self, call, arguments):
        async def gather():
            return await asyncio.gather(*map(call, arguments))

        return self.run(gather())

    async def open_gate(self):
        self.gate.set()

    async def wait_at_gate(self, *_):
        self.entered += 1
        await self.gate.wait()


# Items: what each task of a burst does.


async def commands(burst, _):
    await with_timeout(burst.app.add, DELAY)()


async def reads(burst, _):
    await with_timeout(burst.app.read, DELAY)()


async def bulk_calls(burst, _):
    async for outcome in burst.handle.execute_many([prepare(burst.app.add)()]):
        outcome.result()


async def conditions(burst, number):
    await burst.app.exceed(number + 1)


async def distinct_ttls(burst, number):
    async with burst.handle.lease(ttl=60 + number / 1000):
        await burst.wait_at_gate()


async def lock_waiters(burst, _):
    async with burst.handle.lock('printer', ttl=60, timeout=DELAY):
        await burst.wait_at_gate()


async def jobs(burst, number):
    return await burst.app.jobs.put(number)


async def delayed_jobs(burst, number):
    return await burst.app.jobs.put(number, delay=DELAY)


async def timers(burst, number):
    await burst.app.set_timer(str(number))


async def schedules(burst, number):
    return Schedule(str(number), '@hourly', burst.wait_at_gate)


# Events. Each prepares itself up to its `yield`, and only the rest is counted.


def finish(burst):
    yield
    burst.begin()
    burst.collect()


def enter(burst):
    yield
    burst.begin()
    assert burst.entered == burst.size


def leave(burst):
    burst.begin()
    yield
    burst.run(burst.open_gate())
    burst.collect()


def give_up(burst):
    burst.begin()
    yield
    burst.simulation.run(DELAY)
    errors = [type(task.exception()) for task in burst.tasks if task.done()]
    assert errors == [TimeoutError] * (burst.size - 1)


def are_cancelled(burst):
    async def cancel():
        for task in burst.tasks:
            task.cancel()
        await asyncio.wait(burst.tasks)

    if not burst.tasks:
        burst.begin()
    yield
    burst.run(cancel())
    assert all(task.cancelled() for task in burst.tasks)


def begin_in_an_outage(burst):
    """A later command stays open, so a client must not give up its cluster."""
    burst.leader.pause()
    burst.begin()
    burst.host.call(with_timeout(burst.app.add, 60)())
    burst.simulation.run(0.1)
    burst.leader.crash()
    burst.simulation.run(DELAY - 1.5)
    assert not any(task.done() for task in burst.tasks)


def are_cancelled_in_an_outage(burst):
    begin_in_an_outage(burst)
    yield from are_cancelled(burst)


def time_out(burst):
    begin_in_an_outage(burst)
    yield
    burst.run(asyncio.wait(burst.tasks))
    assert all(isinstance(task.exception(), ClusterError | OutcomeUnknown) for task in burst.tasks)


def outlast_their_deadlines_without_a_leader(burst):
    burst.leader.crash()
    assert burst.simulation.run_until(lambda: burst.host.status.leader is None)
    burst.begin(interval=0.5 / burst.size)
    yield
    burst.simulation.run(DELAY)
    assert not any(task.done() for task in burst.tasks)


def are_worked_off(burst):
    burst.begin()
    yield
    burst.host.call(burst.app.jobs.work(echo, 5))
    burst.simulation.run(2)
    assert burst.run(burst.app.jobs.sizes()) == EMPTY


def lose_their_worker(burst):
    burst.begin()
    burst.host.call(burst.app.jobs.work(burst.wait_at_gate, burst.size, ttl=DELAY))
    assert burst.simulation.run_until(lambda: burst.entered == burst.size)
    yield
    burst.host.pause()
    burst.simulation.run(2 * DELAY)
    assert burst.leader.call(burst.leader.machine.jobs.sizes()).result().taken == 0


def are_withdrawn(burst):
    burst.begin()
    yield
    assert all(burst.run_for_each(burst.app.jobs.cancel, burst.collect()))


def become_ready(burst):
    burst.begin()
    yield
    burst.simulation.run(DELAY)
    assert burst.run(burst.app.jobs.sizes()).ready == burst.size


def fire(burst):
    burst.begin()
    yield
    burst.simulation.run(DELAY)
    assert burst.run(burst.app.read()) == 1 + burst.size


def are_unset(burst):
    burst.begin()
    yield
    burst.run_for_each(burst.app.cancel_timer, map(str, range(burst.size)))
    burst.simulation.run(DELAY)
    assert burst.run(burst.app.read()) == 1


def are_listed_while_they_run(burst):
    burst.begin()
    burst.simulation.set_date(datetime(2030, 1, 1, 0, 59, 57, tzinfo=UTC))
    burst.host.call(burst.app.cron.run(*burst.collect()))
    assert burst.simulation.run_until(lambda: burst.entered == burst.size)
    yield
    listed = burst.run(burst.app.cron.schedules())
    assert [each.last_status.state for each in listed.values()] == ['taken'] * burst.size


BURSTS = [
    (commands, finish, 'leader', 60),
    (commands, finish, 'follower', 60),
    (commands, finish, 'client', 60),
    (commands, time_out, 'follower', 60),
    (commands, time_out, 'client', 60),
    (commands, are_cancelled_in_an_outage, 'follower', 60),
    (commands, are_cancelled_in_an_outage, 'client', 60),
    (reads, finish, 'follower', 60),
    (reads, finish, 'client', 60),
    (reads, time_out, 'follower', 60),
    (reads, time_out, 'client', 60),
    (reads, are_cancelled_in_an_outage, 'follower', 60),
    (reads, are_cancelled_in_an_outage, 'client', 60),
    (bulk_calls, finish, 'leader', 60),
    (bulk_calls, finish, 'follower', 20),
    (bulk_calls, finish, 'client', 40),
    (conditions, outlast_their_deadlines_without_a_leader, 'follower', 50),
    (distinct_ttls, enter, 'leader', 30),
    (distinct_ttls, leave, 'leader', 30),
    (lock_waiters, leave, 'leader', 30),
    (lock_waiters, give_up, 'client', 30),
    (lock_waiters, are_cancelled, 'client', 30),
    (jobs, are_worked_off, 'leader', 50),
    (jobs, lose_their_worker, 'client', 30),
    (jobs, are_withdrawn, 'leader', 50),
    (delayed_jobs, become_ready, 'leader', 50),
    (delayed_jobs, are_withdrawn, 'leader', 50),
    (timers, fire, 'leader', 60),
    (timers, are_unset, 'leader', 60),
    (schedules, are_listed_while_they_run, 'leader', 30),
]


def measure(item, event, place, size):
    # Heartbeats are rare, because a large fixed cost would hide the growth.
    with Simulation(App, heartbeat=1, is_watched=False, is_traced=False) as simulation:
        steps = event(Burst(simulation, place, item, size))
        next(steps)
        with count_calls() as calls:
            next(steps, None)
    return calls[0]


@pytest.mark.parametrize(('item', 'event', 'place', 'size'), BURSTS)
def test_cost_of_a_burst_is_in_proportion_to_its_size(item, event, place, size):
    measure(item, event, place, 2)  # fills the caches
    small = measure(item, event, place, size)
    large = measure(item, event, place, 10 * size)
    assert large / small <= MAX_GROWTH
