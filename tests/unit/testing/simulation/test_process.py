"""A simulated process runs asyncio code in virtual time. Tests can pause it and kill it."""

import asyncio
import gc
from collections.abc import Coroutine, Iterator
from random import Random
from typing import Any, TypeVar

import pytest

from consensual.testing.simulation.process import THREAD_TIME, Process
from consensual.testing.simulation.virtual_clock import VirtualClock
from tests.support.heap import only_new_objects

Result = TypeVar('Result')


class Machine:
    """Virtual time, and the processes that run in it.

    failures: the unhandled errors that the processes reported.
    """

    def __init__(self) -> None:
        self.clock = VirtualClock()
        self.failures: list[dict[str, Any]] = []

    def boot(self, name: str = 'process', *, origin: float = 0.0) -> Process:
        return Process(self.clock, name, origin=origin, on_error=self.failures.append)

    def finish(self, process: Process, coroutine: Coroutine[Any, Any, Result]) -> Result:
        """Let time pass until the coroutine ends, at most a minute, and return its result."""
        task = process.create_task(coroutine)
        assert self.clock.run_until(task.done, limit=60.0)
        return task.result()


@pytest.fixture(name='machine')
def make_machine() -> Iterator[Machine]:
    with only_new_objects():
        yield Machine()
        gc.collect()  # report errors that were never retrieved, during this test


async def beat(process: Process, seen: list[float], seconds: float = 1.0) -> None:
    """Record the time of the process repeatedly, until cancelled."""
    while True:
        seen.append(process.time())
        await asyncio.sleep(seconds)


# asyncio


def test_sleep_takes_virtual_time(machine: Machine) -> None:
    async def main() -> list[float]:
        loop = asyncio.get_running_loop()
        seen = [loop.time()]
        for seconds in 0.0, 0.25, 10.0:
            await asyncio.sleep(seconds)
            seen.append(loop.time())
        return seen

    assert machine.finish(machine.boot(), main()) == [0.0, 0.0, 0.25, 10.25]
    assert machine.clock.now == 10.25


def test_wait_for_and_timeout_work(machine: Machine) -> None:
    async def main() -> list[object]:
        loop, seen = asyncio.get_running_loop(), list[object]()
        seen.append(await asyncio.wait_for(asyncio.sleep(1.0, 'in time'), timeout=2.0))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.sleep(10.0), timeout=2.0)
        seen.append(loop.time())
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(2.0):
                await asyncio.sleep(10.0)
        return [*seen, loop.time()]

    assert machine.finish(machine.boot(), main()) == ['in time', 3.0, 5.0]


def test_gather_wait_and_shield_work(machine: Machine) -> None:
    async def main() -> list[object]:
        gathered = await asyncio.gather(*(asyncio.sleep(3 - n, n) for n in range(3)))
        shielded = asyncio.ensure_future(asyncio.sleep(1.0, 'shielded'))
        waiting = asyncio.ensure_future(asyncio.shield(shielded))
        await asyncio.sleep(0.5)
        waiting.cancel()
        done, pending = await asyncio.wait([shielded, waiting], timeout=0.1)
        return [gathered, done == {waiting}, pending == {shielded}, await shielded]

    assert machine.finish(machine.boot(), main()) == [[0, 1, 2], True, True, 'shielded']


def test_locks_events_and_queues_work(machine: Machine) -> None:
    async def main() -> list[int]:
        queue, lock, event = asyncio.Queue[int](1), asyncio.Lock(), asyncio.Event()

        async def produce() -> None:
            await event.wait()
            for number in range(3):
                async with lock:
                    await queue.put(number)

        producing = asyncio.create_task(produce())
        event.set()
        got = [await queue.get() for _ in range(3)]
        await producing
        return got

    assert machine.finish(machine.boot(), main()) == [0, 1, 2]


def test_task_group_cancels_the_others_when_one_fails(machine: Machine) -> None:
    async def fail() -> None:
        await asyncio.sleep(1.0)
        raise ValueError('on purpose')

    async def main() -> list[float]:
        seen = list[float]()

        async def both() -> None:
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
                group.create_task(beat(process, seen, 0.4))

        with pytest.raises(ExceptionGroup, match='unhandled errors'):
            await both()
        return seen

    process = machine.boot()
    assert machine.finish(process, main()) == pytest.approx([0.0, 0.4, 0.8])
    assert machine.failures == []


def test_executor_calls_a_function_later_and_returns_its_result(machine: Machine) -> None:
    async def main() -> list[object]:
        loop, called = asyncio.get_running_loop(), list[object]()
        future = loop.run_in_executor(None, called.append, 1)
        called.append(future.done())
        await future
        with pytest.raises(ZeroDivisionError):
            await asyncio.to_thread(lambda: 1 // 0)
        return [*called, await asyncio.to_thread(pow, 2, 3)]

    assert machine.finish(machine.boot(), main()) == [False, 1, 8]


async def call_in_threads(count: int) -> list[tuple[int, float]]:
    """Call a function in several threads. Return the calls in their order, each with its time."""
    loop, made = asyncio.get_running_loop(), list[tuple[int, float]]()
    begun = loop.time()

    def call(number: int) -> None:
        made.append((number, loop.time() - begun))

    await asyncio.gather(*(asyncio.to_thread(call, number) for number in range(count)))
    return made


def test_calls_in_threads_run_in_another_order_and_some_take_long(machine: Machine) -> None:
    made = machine.finish(machine.boot(), call_in_threads(200))
    seconds = [at for _, at in made]
    assert [number for number, _ in made] != [*range(200)]
    assert 0.2 < max(seconds) <= THREAD_TIME
    assert 50 < sum(at < 0.02 for at in seconds) < 150


def test_seed_determines_the_times_of_calls_in_threads(machine: Machine) -> None:
    def calls_with(seed: int) -> list[tuple[int, float]]:
        process = Process(machine.clock, random=Random(seed))
        return [
            (number, round(at, 6)) for number, at in machine.finish(process, call_in_threads(9))
        ]

    assert calls_with(seed=1) == calls_with(seed=1) != calls_with(seed=2)


def test_calls_in_threads_pause_and_end_with_their_process(machine: Machine) -> None:
    process, called = machine.boot(), list[int]()
    process.run_in_executor(None, called.append, 1)
    process.pause()
    machine.clock.run(1.0)
    assert called == []
    process.resume()
    machine.clock.run(1.0)
    process.run_in_executor(None, called.append, 2)
    process.kill()
    machine.clock.run(1.0)
    assert called == [1]


def test_call_in_a_thread_runs_although_its_future_is_cancelled(machine: Machine) -> None:
    process, called = machine.boot(), list[int]()
    process.run_in_executor(None, called.append, 1).cancel()
    machine.clock.run(1.0)
    assert (called, machine.failures) == ([1], [])


def test_current_task_and_running_loop_are_set(machine: Machine) -> None:
    """`asyncio.timeout` and other functions need them."""

    async def main() -> tuple[bool, bool]:
        task = asyncio.current_task()
        return task in asyncio.all_tasks(), asyncio.get_running_loop() is process

    process = machine.boot()
    assert machine.finish(process, main()) == (True, True)


def test_unhandled_exceptions_are_reported(machine: Machine) -> None:
    process = machine.boot()
    process.call_soon(lambda: 1 // 0)
    future = process.create_future()
    future.set_exception(KeyError('never retrieved'))
    del future
    machine.clock.run(1.0)
    gc.collect()
    errors = [type(failure['exception']) for failure in machine.failures]
    assert sorted(errors, key=str) == [KeyError, ZeroDivisionError]


def test_processes_take_turns_and_each_sees_its_own_loop(machine: Machine) -> None:
    seen = list[str]()

    async def main(process: Process) -> None:
        for _ in range(3):
            assert asyncio.get_running_loop() is process
            seen.append(process.name)
            await asyncio.sleep(0)

    for process in machine.boot('a'), machine.boot('b'):
        process.create_task(main(process))
    machine.clock.run(0.0)
    assert ''.join(seen) == 'ababab'


@pytest.mark.asyncio
async def test_process_can_run_inside_another_running_loop(machine: Machine) -> None:
    """This happens in async tests. Afterwards, the loop of the test is the running one again."""
    outer = asyncio.get_running_loop()

    async def main() -> object:
        await asyncio.sleep(10.0)
        return asyncio.get_running_loop()

    process = machine.boot()
    assert machine.finish(process, main()) is process
    assert asyncio.get_running_loop() is outer
    await asyncio.sleep(0)


# clock


def test_clock_has_its_own_origin_and_rate(machine: Machine) -> None:
    process = machine.boot(origin=5000.0)
    process.set_clock_rate(2.0)
    machine.clock.run(10.0)
    assert process.time() == 5020.0
    process.set_clock_rate(0.5)
    machine.clock.run(10.0)
    assert process.time() == 5025.0


@pytest.mark.parametrize(('rate', 'due_at'), [(2.0, 2.0), (1.0, 4.0), (0.5, 8.0)])
def test_timers_follow_the_clock_of_their_process(
    machine: Machine, rate: float, due_at: float
) -> None:
    process, fired = machine.boot(origin=77.0), list[float]()
    process.set_clock_rate(rate)
    process.call_later(4.0, lambda: fired.append(machine.clock.now))
    machine.clock.run(100.0)
    assert fired == pytest.approx([due_at])


def test_pending_timers_follow_every_change_of_the_clock_rate(machine: Machine) -> None:
    """The timer is due after 8 s of the process's clock: 2 s at rate 1, 4 s at 4, 2 s at 0.5."""
    process, fired = machine.boot(origin=1.0), list[tuple[float, float]]()
    process.call_later(8.0, lambda: fired.append((machine.clock.now, process.time())))
    for rate, seconds in (1.0, 2.0), (4.0, 1.0), (0.5, 100.0):
        process.set_clock_rate(rate)
        machine.clock.run(seconds)
    assert fired == [pytest.approx((7.0, 9.0))]


def test_change_of_the_clock_rate_keeps_timers_in_order_and_cancelled(
    machine: Machine,
) -> None:
    process, fired = machine.boot(), list[int]()
    timers = [process.call_later(10 - number, fired.append, number) for number in range(10)]
    timers[4].cancel()
    machine.clock.run(0.5)
    process.set_clock_rate(3.0)
    timers[6].cancel()
    machine.clock.run(0.1)
    process.set_clock_rate(1.0)
    machine.clock.run(100.0)
    assert fired == [9, 8, 7, 5, 3, 2, 1, 0]


@pytest.mark.parametrize('rate', [1.0, 1.1, 0.7])
def test_timer_never_fires_before_the_clock_shows_its_time(machine: Machine, rate: float) -> None:
    """Rounding errors must not fire it early: code that checks its deadline would wait again."""
    process, early = machine.boot(origin=98765.4321), list[float]()
    process.set_clock_rate(rate)

    def fire(when: float) -> None:
        if process.time() < when:
            early.append(when)

    for number in range(1, 1000):
        when = process.time() + number / 7
        process.call_at(when, fire, when)
    machine.clock.run(1000.0)
    assert early == []


# pause, slow down, kill


def test_paused_process_runs_its_callbacks_in_order_after_it_resumes(machine: Machine) -> None:
    process, fired = machine.boot(), list[tuple[str, float]]()

    def note(name: str) -> None:
        fired.append((name, machine.clock.now))

    process.call_soon(note, 'soon')
    process.pause()
    process.call_later(2.0, note, 'in two')
    process.call_later(1.0, note, 'in one')
    machine.clock.run(10.0)
    assert (fired, process.time()) == ([], 10.0)
    process.call_soon(note, 'late')
    process.resume()
    machine.clock.run(0.0)
    assert fired == [(name, 10.0) for name in ('soon', 'in one', 'in two', 'late')]


def test_process_that_pauses_itself_runs_no_further_callback(machine: Machine) -> None:
    process, fired = machine.boot(), list[int]()
    for callback in (lambda: fired.append(1)), process.pause, (lambda: fired.append(2)):
        process.call_soon(callback)
    machine.clock.run(1.0)
    assert fired == [1]
    process.resume()
    machine.clock.run(0.0)
    assert fired == [1, 2]


def test_each_turn_of_a_slow_process_takes_time(machine: Machine) -> None:
    process, fired = machine.boot(), list[float]()

    async def main() -> None:
        for _ in range(3):
            fired.append(machine.clock.now)
            await asyncio.sleep(0)
        await asyncio.sleep(10.0)
        fired.append(machine.clock.now)

    process.slow_down(0.5)
    process.create_task(main())
    machine.clock.run(20.0)
    assert fired == [0.0, 0.5, 1.0, 12.0]  # it sleeps from 1.5 to 11.5, and continues a turn later
    process.slow_down(0.0)
    fired.clear()
    process.create_task(main())
    machine.clock.run(20.0)
    assert fired == [20.0, 20.0, 20.0, 30.0]


def test_killed_process_runs_no_callbacks(machine: Machine) -> None:
    process, seen = machine.boot(), list[float]()
    process.create_task(beat(process, seen))
    machine.clock.run(2.5)
    process.call_soon(seen.append, -1.0)
    process.call_later(1.0, seen.append, -2.0)
    process.kill()
    before = [*seen]
    process.call_soon(seen.append, -3.0)
    process.call_later(1.0, seen.append, -4.0)
    machine.clock.run(10.0)
    assert before == seen == [0.0, 1.0, 2.0]
    assert (process.is_alive, process.is_closed(), machine.failures) == (False, True, [])


def test_killing_a_process_causes_no_warnings(
    machine: Machine, recwarn: pytest.WarningsRecorder
) -> None:
    """The tasks never end normally, and the exceptions of futures are never retrieved."""

    async def stubborn() -> None:
        try:
            await asyncio.sleep(1000.0)
        finally:
            await asyncio.sleep(0)
            raise ValueError('during cancellation')

    process = machine.boot()
    process.create_task(stubborn())
    machine.clock.run(1.0)
    process.create_task(stubborn())
    future = process.create_future()
    future.set_exception(ValueError('never retrieved'))
    process.kill()
    del future
    machine.clock.run(10.0)
    gc.collect()
    assert ([*recwarn], machine.failures) == ([], [])


def test_paused_or_slow_process_can_be_killed(machine: Machine) -> None:
    seen = list[float]()
    for process in machine.boot('paused'), machine.boot('slow'):
        process.create_task(beat(process, seen))
        machine.clock.run(0.5)
        if process.name == 'paused':
            process.pause()
        process.slow_down(2.0)
        process.kill()
        process.resume()
    machine.clock.run(10.0)
    assert seen == [0.0, 0.5]


def test_process_that_kills_itself_ends_at_the_next_await(machine: Machine) -> None:
    process, seen = machine.boot(), list[str]()

    async def main() -> None:
        process.kill()
        seen.append('before the next await')
        await asyncio.sleep(0)
        seen.append('after the next await')

    process.create_task(main())
    process.call_soon(seen.append, 'another callback')
    machine.clock.run(10.0)
    assert seen == ['before the next await']
