"""`settle` compares state machines without `snapshot` by the attributes that commands change."""

import asyncio
import itertools
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from typing import Any
from unittest.mock import Mock
from uuid import UUID
from weakref import proxy

import pytest
from msgspec import Struct

from consensual.testing import SimulatedNode, Simulation, settle
from consensual.testing.invariants.attributes import INITIAL_BYTES

Digit = Enum('Digit', {f'D{number}': number for number in range(9)})


@dataclass
class Row:
    value: int
    seen_by: int = field(default=0, compare=False)


class Point(Struct):
    x: int


class Text(str):
    __slots__ = ()


class Holder:
    """Its command stores what `make` returns for a number that differs between nodes."""

    def __init__(self, make: Callable[[int], object], number: int) -> None:
        self.value: Any = None
        self.name = number
        self.processors: dict[str, Any] = {
            'set': lambda _: setattr(self, 'value', make(number)),
            'set_later': self.set_later,
            'wait': lambda _: asyncio.sleep(1),
        }

    async def set_later(self, _: None) -> None:
        await asyncio.sleep(0.01)
        self.processors['set'](None)

    def reset(self) -> None:
        self.value = None


class SlottedHolder:
    __slots__ = 'processors', 'value'

    def __init__(self, make: Callable[[int], object], number: int) -> None:
        self.processors = {'set': lambda _: setattr(self, 'value', make(number))}

    def reset(self) -> None:
        self.value = None


def in_a_cycle(number: int) -> object:
    ring: list[object] = [number]
    ring.append(ring)
    return ring


DATA: dict[str, Callable[[int], object]] = {
    'int': lambda number: number,
    'long int': lambda number: 10**5000 + number,
    'nested': lambda number: {'a': [(1, {'b': number})]},
    'key': lambda number: {(number, 'a'): 1, None: 2},
    'defaultdict': lambda number: defaultdict(list, a=[number]),
    'set': lambda number: {number, 'a'},
    'deque': lambda number: deque([number]),
    'bytes': lambda number: bytes([number]),
    'date': lambda number: date(2030, 1, number + 1),
    'Decimal': Decimal,
    'Fraction': Fraction,
    'UUID': lambda number: UUID(int=number),
    'Enum': Digit,
    'subclass': Text,
    'dataclass': Row,
    'Struct': Point,
    'cycle': in_a_cycle,
}
EQUAL: dict[str, Callable[[int], object]] = {
    'order of a dict': lambda number: dict.fromkeys('ab' if number else 'ba'),
    'order of a set': lambda number: set([0, 8] if number else [8, 0]),
    'NaN': lambda _: float('nan'),
    'field without comparison': lambda number: Row(1, seen_by=number),
    'other object': lambda number: Mock(name=str(number)),
    'mock of a dict': lambda _: Mock(spec=dict),
    'dead proxy': lambda number: proxy(Row(number)),
}


def simulate(
    make: Callable[[int], object], cls: Any = Holder, **options: Any
) -> 'closing[Simulation[Any]]':
    numbers = itertools.count()
    simulation = Simulation(lambda: cls(make, next(numbers)), is_traced=False, **options)
    simulation.start_cluster(2)
    return closing(simulation)


def violations_after_settle(simulation: Simulation[Any]) -> list[str]:
    settle(simulation)
    return [violation.invariant for violation in simulation.broken]


DIVERGED = ['applied_is_the_same_everywhere']


@pytest.mark.parametrize('make', DATA.values(), ids=DATA)
def test_different_data_fails(make: Callable[[int], object]) -> None:
    with simulate(make) as simulation:
        simulation['n1'].execute('set').result()
        assert violations_after_settle(simulation) == DIVERGED


@pytest.mark.parametrize('make', EQUAL.values(), ids=EQUAL)
def test_equal_data_passes(make: Callable[[int], object]) -> None:
    with simulate(make) as simulation:
        simulation['n1'].execute('set').result()
        assert violations_after_settle(simulation) == []


@pytest.mark.parametrize('make', DATA.values(), ids=DATA)
def test_attribute_that_other_code_changes_is_local(make: Callable[[int], object]) -> None:
    with simulate(lambda _: [make(0)]) as simulation:
        simulation['n1'].execute('set').result()
        simulation['n1'].machine.value[0] = make(1)  # as a query may fill a cache
        assert violations_after_settle(simulation) == []


def test_attribute_stays_local_after_further_commands() -> None:
    with simulate(int) as simulation:
        simulation['n2'].machine.value = 'cached'
        simulation['n1'].execute('set').result()
        assert violations_after_settle(simulation) == []


LARGE = 'x' * INITIAL_BYTES


def test_large_attribute_is_compared_although_it_is_rarely_encoded() -> None:
    with simulate(lambda number: [LARGE, number]) as simulation:
        for _ in range(3):
            simulation['n1'].execute('set').result()
        assert violations_after_settle(simulation) == DIVERGED


def test_large_attribute_to_which_other_code_adds_is_local() -> None:
    with simulate(lambda _: [LARGE]) as simulation:
        for _ in range(3):
            simulation['n1'].execute('set').result()
        simulation['n1'].machine.value.append('cached')
        assert violations_after_settle(simulation) == []


def test_large_attribute_is_not_encoded_for_each_command() -> None:
    reads = 0

    class Probe(deque[str]):
        def __iter__(self) -> Iterator[str]:
            nonlocal reads
            reads += 1
            return super().__iter__()

    with simulate(lambda _: Probe([LARGE])) as simulation:
        for _ in range(10):
            simulation['n1'].execute('set').result()
    assert reads == 2 * 2  # on each node, after the first command and before the second


def test_attribute_with_another_initial_value_is_local() -> None:
    class Labelled(Holder):
        def __init__(self, make: Callable[[int], object], number: int) -> None:
            super().__init__(make, number)
            self.value = f'node {number}'

    with simulate(int, Labelled) as simulation:
        simulation['n1'].execute('set').result()
        assert violations_after_settle(simulation) == []


def test_violation_names_the_attribute_the_values_and_the_remedy() -> None:
    with simulate(lambda number: [number]) as simulation:
        simulation['n1'].execute('set').result()
        settle(simulation)
        (violation,) = simulation.broken
    assert violation.text.startswith("n2 has [1] in its attribute 'value', but n1 has [0]")
    assert 'add a snapshot()' in violation.text


def test_snapshot_decides_what_is_compared() -> None:
    class WithSnapshot(Holder):
        def snapshot(self) -> int:
            return 0

    with simulate(int, WithSnapshot) as simulation:
        simulation['n1'].execute('set').result()
        assert violations_after_settle(simulation) == []


def test_comparison_can_be_turned_off() -> None:
    with simulate(int, compares_states=False) as simulation:
        simulation['n1'].execute('set').result()
        assert violations_after_settle(simulation) == []


def test_slots_are_compared() -> None:
    with simulate(int, SlottedHolder) as simulation:
        simulation['n1'].execute('set').result()
        assert violations_after_settle(simulation) == DIVERGED


def test_change_by_an_async_command_is_compared() -> None:
    with simulate(int) as simulation:
        simulation['n1'].execute('set_later').result()
        assert violations_after_settle(simulation) == DIVERGED


def test_change_while_an_async_command_waits_is_local() -> None:
    with simulate(int) as simulation:
        call = simulation['n1'].execute('wait')
        simulation.run(0.5)
        simulation['n1'].machine.value = 'cached'
        call.result()
        assert violations_after_settle(simulation) == []


class Log:
    def __init__(self) -> None:
        self.items: list[int] = []
        self.resets = 0
        self.processors = {'add': self.items.append}

    def reset(self) -> None:
        self.resets += 1
        self.items.clear()


class LogWithWrongReset(Log):
    def reset(self) -> None:
        self.items.reverse()


@pytest.mark.parametrize(('cls', 'expected'), [(Log, []), (LogWithWrongReset, DIVERGED)])
def test_node_that_rejoins_must_have_reset_its_state(cls: type[Log], expected: list[str]) -> None:
    with closing(Simulation(cls)) as simulation:
        first, second = simulation.start_cluster(2)
        for number in range(2):
            second.execute('add', number).result()
        assert first.detach_nodes(second).result() is None
        assert simulation.run_until(lambda: second.status.role == 'detached')
        second.operations.reset().result()
        assert first.attach_nodes(second).result() is None
        assert violations_after_settle(simulation) == expected


def test_next_version_may_keep_the_state_in_another_form() -> None:
    class Next(Log):
        def __init__(self) -> None:
            super().__init__()
            self.processors = {'add': lambda number: self.items.append(-number)}

    with closing(Simulation(Log)) as simulation:
        node: SimulatedNode[Log] = simulation.start_cluster(2)[1]
        node.restart_with(Next).result()
        node.execute('add', 1).result()
        assert violations_after_settle(simulation) == []
