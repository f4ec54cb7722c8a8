"""A failure shows where states differ, in a few lines. `compares_states=False` saves the copies."""

import gc
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import pytest

from consensual import command, query
from consensual.collections import Queue
from consensual.testing import InvariantsBroken, Simulation, settle

NUMBERS = count()


@dataclass
class Stock:
    counts: dict[str, int] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    # The node itself notices if a query resizes an attribute, but not a nested container.
    asked: dict[str, dict[str, int]] = field(default_factory=lambda: {'all': {}})

    @command
    def deliver(self, item: str) -> None:
        self.counts[item] = 1

    @command
    def sell(self, item: str) -> None:
        self.counts[item] = -1
        raise ValueError('sold out')

    @command
    def write(self, notes: list[str]) -> None:
        self.notes += notes

    @command
    def sign(self) -> None:
        self.notes[-1] += str(next(NUMBERS) % 3)

    @command
    def report(self) -> dict[str, Any]:
        return {'notes': self.notes, 'number': next(NUMBERS)}

    @query
    def look_up(self, item: str) -> int:
        return self.asked['all'].setdefault(item, 0)


@dataclass
class Shop:
    parcels: Queue[str] = field(default_factory=Queue[str])
    stock: Stock = field(default_factory=Stock)


def first_violation(make: Callable[[], Any], act: Callable[..., object], **options: Any) -> str:
    """Let a function use three nodes. Return the text of the first violation."""
    with pytest.raises(InvariantsBroken) as failure, Simulation(make, **options) as simulation:  # noqa: PT012
        act(*simulation.start_cluster(3))
        settle(simulation)
    assert max(len(each.text) for each in failure.value.broken) < 600
    return failure.value.broken[0].text


@pytest.mark.parametrize('jobs', [0, 20, 500])
def test_small_attribute_beside_a_backlog_is_shown_by_place_and_values(jobs: int) -> None:
    def act(n1: Any, n2: Any, _: Any) -> None:
        n2.call(n2.machine.stock.look_up('coffee')).result()
        n1.call(n1.machine.parcels.put_many([f'order {n}' for n in range(jobs + 1)])).result()

    text = first_violation(Shop, act)
    assert "is 0 at ['stock.']['asked']['all']['coffee'], but nothing on the first node" in text
    assert 'does a query' in text  # the command that it names is innocent


def test_query_that_writes_after_the_last_command_is_shown() -> None:
    def act(n1: Any, n2: Any, _: Any) -> None:
        n1.call(n1.machine.parcels.put_many([f'order {n}' for n in range(500)])).result()
        n2.call(n2.machine.stock.look_up('coffee')).result()

    text = first_violation(Shop, act)
    assert "state 0 at ['stock.']['asked']['all']['coffee'], but after the last command" in text


def test_query_that_writes_is_found_in_a_test_without_commands() -> None:
    def act(node: Any, *_: Any) -> None:
        node.call(node.machine.stock.look_up('coffee')).result()

    assert 'only commands may change the state' in first_violation(Shop, act)


@pytest.mark.parametrize(
    ('notes', 'place'), [(100, "at ['notes'][99], but"), (1000, "at ['notes'], but")]
)
def test_difference_in_a_huge_attribute_names_at_least_that(notes: int, place: str) -> None:
    def act(node: Any, *_: Any) -> None:
        node.call(node.machine.write(['x' * 50] * notes)).result()
        node.call(node.machine.sign()).result()

    assert place in first_violation(Stock, act)


def test_long_text_is_shown_around_the_character_that_differs() -> None:
    def act(node: Any, *_: Any) -> None:
        node.call(node.machine.write(['x' * 3000 + 'signed by '])).result()
        node.call(node.machine.sign()).result()

    assert first_violation(Stock, act).count('xsigned by ') == 2


def test_long_result_is_shown_by_its_place() -> None:
    def act(node: Any, *_: Any) -> None:
        node.call(node.machine.write(['x' * 50] * 100)).result()
        node.call(node.machine.report()).result()

    assert "at ['number'], but" in first_violation(Stock, act)


def test_hint_at_a_change_before_an_exception_shows_the_place() -> None:
    with pytest.raises(Exception, match='sold out') as failure, Simulation(Shop) as simulation:  # noqa: PT012
        (node,) = simulation.start_cluster(1)
        node.call(node.machine.parcels.put_many([f'order {n}' for n in range(20)])).result()
        node.call(node.machine.stock.sell('tea')).result()
    assert "from nothing at ['stock.']['counts']['tea'] to -1." in failure.value.__notes__[1]


class Counted:
    """A state machine that counts the copies of its state."""

    def __init__(self) -> None:
        self.copies = 0
        self.processors = {'touch': lambda _: None}

    def snapshot(self) -> None:
        self.copies += 1

    def restore(self, _: None) -> None:
        pass

    def reset(self) -> None:
        pass


def test_states_are_copied_only_in_settle_on_request() -> None:
    with Simulation(Counted, compares_states=False) as simulation:
        nodes = simulation.start_cluster(3)
        for _ in range(5):
            nodes[0].execute('touch').result()
        assert [node.machine.copies for node in nodes] == [1, 1, 1]  # by each node's start
        settle(simulation)
        assert [node.machine.copies for node in nodes] == [2, 2, 2]


@pytest.mark.parametrize('is_restored', [False, True])
def test_settle_still_compares_the_final_states(*, is_restored: bool) -> None:
    """A node that was restored from a snapshot counts its last command in another way."""

    def act(n1: Any, _: Any, n3: Any) -> None:
        n1.call(n1.machine.stock.deliver('tea')).result()
        if is_restored:
            n1.transfer_leadership('n2').result()  # adds an entry without a command
            n3.ensure_linearizable().result()
            n3.take_snapshot().result()
            n3.restart()
            n3.ensure_linearizable().result()
        n3.call(n3.machine.stock.look_up('coffee')).result()

    text = first_violation(Shop, act, compares_states=False)
    assert "0 at ['stock.']['asked']['all']['coffee'], but another node has nothing" in text


def test_settle_refuses_an_unwatched_simulation_and_names_the_faster_one() -> None:
    with pytest.raises(ValueError, match='compares_states=False'):
        settle(Simulation(Shop, is_watched=False))


def test_caches_of_the_library_are_not_taken_for_global_variables_of_a_command() -> None:
    """They change whenever another test uses a new class."""

    def act(n1: Any, n2: Any, _: Any) -> None:
        n2.call(n2.machine.stock.look_up('coffee')).result()
        n1.call(n1.machine.parcels.put_many(['order'])).result()

    @dataclass
    class Letter:
        to: str

    first_violation(Shop, act)
    with Simulation(Queue[Letter]) as simulation:
        node = simulation.start_cluster(1)[0]
        node.call(node.machine.put(Letter('ann'))).result()
    assert 'global variable' not in first_violation(Shop, act)


def test_callback_of_the_garbage_collector_is_not_taken_for_a_part_of_a_command() -> None:
    """Hypothesis has such a callback, which reads a clock."""

    def act(n1: Any, n2: Any, _: Any) -> None:
        n2.call(n2.machine.look_up('coffee')).result()
        thresholds = gc.get_threshold()
        gc.callbacks.append(lambda *_: time.perf_counter())
        gc.set_threshold(1, 1_000_000, 1_000_000)  # after nearly each allocation
        try:
            n1.call(n1.machine.deliver('tea')).result()
            n2.ensure_linearizable().result()
        finally:
            gc.set_threshold(*thresholds)
            gc.callbacks.pop()

    assert 'perf_counter' not in first_violation(Stock, act)
    assert gc.isenabled()
