"""The calls that several tasks of an async test await overlap, as they do on a real cluster."""

import asyncio
from dataclasses import dataclass
from unittest.mock import Mock

import pytest

from consensual import command, context, query
from consensual.testing import Deadlock, ProcessCrashed, Simulation, settle
from consensual.testing.simulation.call import RESULT_TIMEOUT


@dataclass
class Seat:
    holder: str = ''

    @query
    def read(self) -> str:
        return self.holder

    @command
    def give(self, name: str) -> None:
        self.holder = name

    @command
    def give_later(self, seconds: float) -> None:
        context().call_later(seconds, self.give, 'ann')

    @command(when=lambda self: self.holder)
    def free(self) -> None:
        self.holder = ''


@pytest.fixture
def simulation():
    with Simulation(Seat, heartbeat=5) as simulation:
        simulation.start_cluster(3)
        yield simulation
        settle(simulation)


async def book(seat, name, yields=0):
    for _ in range(yields):  # as middleware does
        await asyncio.sleep(0)
    if await seat.read():
        return False
    await seat.give(name)
    return True


async def in_task_group(*coroutines):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(each) for each in coroutines]
    return [task.result() for task in tasks]


async def race(run_all):
    """Return who has got the seat, and all that has happened."""
    with Simulation(Seat, seed=3) as simulation:
        _, n2, n3 = simulation.start_cluster(3)
        sales = await run_all(book(n2.machine, 'ann'), book(n3.machine, 'bob', yields=20))
        return sales, [*simulation.history], simulation.timeline.steps


@pytest.mark.asyncio
@pytest.mark.parametrize('run_all', [asyncio.gather, in_task_group])
async def test_race_is_found_and_repeats_with_its_seed(run_all):
    first = await race(run_all)
    assert first[0] == [True, True]
    assert await race(run_all) == first


@pytest.mark.asyncio
async def test_idle_task_does_not_change_a_run():
    async def one_by_one(*coroutines):
        return [await each for each in coroutines]

    assert await asyncio.create_task(race(one_by_one)) == await race(one_by_one)


@pytest.mark.asyncio
async def test_only_task_never_yields_to_its_event_loop(simulation):
    has_yielded = asyncio.Event()
    asyncio.get_running_loop().call_soon(has_yielded.set)
    await simulation['n2'].machine.give('ann')
    assert not has_yielded.is_set()


@pytest.mark.asyncio
async def test_waiting_call_lets_another_task_meet_its_condition(simulation):
    seat = simulation['n2'].machine
    assert await asyncio.gather(seat.free(), book(seat, 'ann')) == [None, True]


@pytest.mark.asyncio
async def test_real_timeout_does_not_interrupt_a_long_call(simulation):
    seat = simulation['n2'].machine
    await seat.give_later(10)
    task = asyncio.create_task(seat.free())
    # On a slow machine, a timer of the test's event loop comes due in the middle of the call.
    simulation.timeline.call_later(5, asyncio.get_running_loop().call_later, 0, task.cancel)
    await task


@pytest.mark.asyncio
@pytest.mark.parametrize('position', [0, 1])
async def test_cancelled_task_leaves_the_others_running(simulation, position):
    tasks = [asyncio.create_task(node.machine.give('ann')) for node in simulation]
    await asyncio.sleep(0)
    cancelled = tasks.pop(position)
    cancelled.cancel()
    assert await asyncio.gather(*tasks) == [None, None]
    assert cancelled.cancelled()


@pytest.mark.asyncio
async def test_crash_by_another_task_ends_a_call_before_time_passes(simulation):
    first, _, last = tasks = [asyncio.create_task(node.machine.read()) for node in simulation]
    await asyncio.sleep(0)
    began_at = simulation.now
    simulation['n3'].crash()
    with pytest.raises(ProcessCrashed):
        await last
    assert (simulation.now, first.done()) == (began_at, False)
    await asyncio.wait(tasks)


@pytest.mark.asyncio
async def test_calls_that_never_end_time_out_together(simulation):
    began_at = simulation.now
    calls = [node.machine.free() for node in simulation]
    errors = await asyncio.gather(*calls, return_exceptions=True)
    assert [*map(type, errors)] == [TimeoutError] * 3
    assert simulation.now == pytest.approx(began_at + RESULT_TIMEOUT)


@pytest.mark.asyncio
async def test_each_task_learns_of_a_deadlock(simulation):
    for node in simulation:
        node.pause()
    calls = [node.machine.read() for node in simulation]
    errors = await asyncio.gather(*calls, return_exceptions=True)
    assert [*map(type, errors)] == [Deadlock] * 3


@pytest.mark.asyncio
async def test_gather_lists_the_tasks_only_once(monkeypatch):
    """To list them for each call would take quadratic time."""
    all_tasks = Mock(wraps=asyncio.all_tasks)
    monkeypatch.setattr(asyncio, 'all_tasks', all_tasks)
    with Simulation(Seat) as simulation:
        (node,) = simulation.start_cluster(1)
        assert await asyncio.gather(*(node.machine.read() for _ in range(50))) == [''] * 50
        assert all_tasks.call_count == 1
