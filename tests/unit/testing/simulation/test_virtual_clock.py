"""`VirtualClock` runs scheduled callbacks in the order of their times, always in the same way."""

import pytest

from consensual.testing.simulation import virtual_clock
from consensual.testing.simulation.virtual_clock import Deadlock, VirtualClock


class Ready:
    """Runnable that records each of its runs, and is ready again until it has run `runs` times."""

    def __init__(self, clock: VirtualClock, name: str, ran: list[object], runs: int) -> None:
        self._clock, self._name = clock, name
        self._ran, self._runs = ran, runs
        clock.make_ready(self)

    def run(self) -> None:
        self._ran.append((self._clock.now, self._name))
        self._runs -= 1
        if self._runs:
            self._clock.make_ready(self)


def test_callbacks_run_in_the_order_of_their_times() -> None:
    clock, ran = VirtualClock(), list[str]()
    for time, name in (3.0, 'third'), (1.0, 'first'), (2.0, 'second'):
        clock.call_at(time, ran.append, name)
    clock.run(10.0)
    assert ran == ['first', 'second', 'third']


def test_callbacks_for_the_same_time_run_in_the_order_of_scheduling() -> None:
    clock, ran = VirtualClock(), list[int]()
    for number in range(20):
        clock.call_at(1.0, ran.append, number)
    clock.run(1.0)
    assert ran == [*range(20)]


def test_time_jumps_to_the_next_callback_and_stops_at_the_end() -> None:
    clock, seen = VirtualClock(), list[float]()
    for time in 0.5, 3600.0, 3600.5:
        clock.call_at(time, lambda: seen.append(clock.now))
    clock.run(3600.0)
    assert (seen, clock.now, clock.steps) == ([0.5, 3600.0], 3600.0, 2)
    clock.run(1.0)
    assert (seen[2:], clock.now) == ([3600.5], 3601.0)


def test_callback_for_a_past_time_runs_now() -> None:
    clock, seen = VirtualClock(), list[float]()
    clock.run(5.0)
    clock.call_at(1.0, lambda: seen.append(clock.now))
    clock.call_later(-2.0, lambda: seen.append(clock.now))
    clock.run(0.0)
    assert seen == [5.0, 5.0]


def test_callback_can_schedule_another_one_for_the_same_time() -> None:
    clock, seen = VirtualClock(), list[str]()

    def first() -> None:
        seen.append('first')
        clock.call_later(0.0, seen.append, 'last')

    clock.call_at(1.0, first)
    clock.call_at(1.0, seen.append, 'second')
    clock.run(1.0)
    assert seen == ['first', 'second', 'last']


def test_ready_processes_take_turns_before_callbacks_and_time() -> None:
    clock, ran = VirtualClock(), list[object]()
    clock.call_at(0.0, ran.append, 'scheduled')
    Ready(clock, 'a', ran, runs=2)
    Ready(clock, 'b', ran, runs=3)
    clock.run(1.0)
    assert ran == [*[(0.0, name) for name in 'ababb'], 'scheduled']


def test_run_until_stops_as_soon_as_its_condition_holds() -> None:
    clock, ran = VirtualClock(), list[int]()
    for number in range(5):
        clock.call_at(number, ran.append, number)
    assert clock.run_until(lambda: 2 in ran, limit=100.0)
    assert (ran, clock.now) == ([0, 1, 2], 2.0)
    assert clock.run_until(lambda: True, limit=0.0)
    assert clock.steps == 3


def test_run_until_returns_false_at_its_limit() -> None:
    clock = VirtualClock()
    clock.call_at(7.0, lambda: None)
    assert not clock.run_until(lambda: False, limit=3.0)
    assert (clock.now, clock.steps) == (3.0, 0)


def test_run_until_raises_deadlock_if_no_callback_is_scheduled() -> None:
    clock = VirtualClock()
    clock.call_at(1.0, lambda: None)
    with pytest.raises(Deadlock, match='no callback is scheduled'):
        clock.run_until(lambda: False, limit=100.0)
    assert clock.now == 1.0


def test_run_ends_with_an_error_if_time_stands_still(monkeypatch: pytest.MonkeyPatch) -> None:
    """Example: a task that waits in a loop with `await asyncio.sleep(0)`."""
    monkeypatch.setattr(virtual_clock, 'MOST_STEPS_AT_ONE_TIME', 100)
    clock = VirtualClock()
    for _ in range(3):  # each call may make 100 steps
        Ready(clock, 'a', [], runs=100)
        clock.run(1.0)
    Ready(clock, 'a', [], runs=101)
    with pytest.raises(RuntimeError, match='virtual time stands still'):
        clock.run_until(lambda: False, limit=1.0)


def test_nested_run_does_not_turn_time_back() -> None:
    """A callback that calls `run` can pass the end of the outer `run`."""
    clock, seen = VirtualClock(), list[float]()
    clock.call_at(1.0, clock.run, 5.0)
    clock.call_at(3.0, lambda: seen.append(clock.now))
    clock.run(2.0)
    assert (seen, clock.now) == ([3.0], 6.0)
