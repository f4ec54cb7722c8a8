"""Random pairs of programs, of which the later one contains the earlier one.

They differ as real ones do: the later one has more fields, members of enums and unions, and
attributes, anywhere in the types of the earlier one.
"""

import json
from collections.abc import Callable
from dataclasses import field, make_dataclass
from datetime import date
from enum import Enum
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import pytest

from consensual.objects import command
from consensual.objects.machine import SET_INITIAL_STATE, ObjectMachine
from consensual.raft.core.versions import Program
from consensual.raft.schema.compatibility import activate_schema, find_missing
from tests.support.marks import seeds
from tests.unit.objects.upgrades.versioned_log import apply, log


class Pair(NamedTuple):
    """An earlier type and a later one.

    make: returns a value of the later one, in which only the fields may be new.
    """

    old: Any
    new: Any
    make: Callable[[], Any]


SCALARS: list[tuple[Any, Callable[[Random], Any]]] = [
    (int, lambda random: random.randrange(-3, 3)),
    (float, lambda random: random.randrange(8) / 4),
    (str, lambda random: random.choice(['', 'a', 'a b', 'é"'])),
    (bool, lambda random: random.random() < 0.5),
    (date, lambda random: date(2026, 1, random.randrange(1, 9))),
    (UUID, lambda random: UUID(int=random.randrange(9))),
]


class Types:
    """Makes random pairs of types. All can be hashed if `is_frozen`."""

    def __init__(self, random: Random) -> None:
        self.random = random

    def pair(self, depth: int, *, is_frozen: bool) -> Pair:
        random = self.random
        makers = [self.scalar, self.enum, self.optional]
        if depth:
            makers += [self.record, self.record, self.union, self.items]
            makers += [] if is_frozen else [self.list, self.set, self.dict]
        return random.choice(makers)(max(0, depth - 1), is_frozen)

    def scalar(self, _: int, __: bool) -> Pair:
        type_, make = self.random.choice(SCALARS)
        return Pair(type_, type_, lambda: make(self.random))

    def enum(self, _: int, __: bool) -> Pair:
        names = {name: name.lower() for name in 'ABC'}
        new = Enum('New', names | ({'D': 'd'} if self.random.random() < 0.5 else {}))  # type: ignore[misc]
        return Pair(Enum('Old', names), new, lambda: new(self.random.choice('abc')))

    def optional(self, depth: int, is_frozen: bool) -> Pair:
        inner = self.pair(depth, is_frozen=is_frozen)
        if self.random.random() < 0.5:
            return inner._replace(new=inner.new | None)
        make = lambda: inner.make() if self.random.random() < 0.5 else None  # noqa: E731
        return Pair(inner.old | None, inner.new | None, make)

    def items(self, depth: int, is_frozen: bool) -> Pair:
        old, new, make = self.pair(depth, is_frozen=is_frozen)
        return Pair(tuple[old, ...], tuple[new, ...], lambda: tuple(self.several(make)))

    def list(self, depth: int, _: bool) -> Pair:
        old, new, make = self.pair(depth, is_frozen=False)
        return Pair(list[old], list[new], lambda: self.several(make))

    def set(self, depth: int, _: bool) -> Pair:
        old, new, make = self.pair(depth, is_frozen=True)
        return Pair(set[old], set[new], lambda: {*self.several(make)})

    def dict(self, depth: int, _: bool) -> Pair:
        old, new, make = self.pair(depth, is_frozen=False)
        return Pair(
            dict[str, old],
            dict[str, new],
            lambda: dict(zip('xyz', self.several(make), strict=False)),
        )

    def several(self, make: Callable[[], Any]) -> Any:
        return [make() for _ in range(self.random.randrange(4))]

    def record(self, depth: int, is_frozen: bool, tag: Any = None) -> Pair:
        random = self.random
        old, new, makers = [], [], {}
        for name in random.sample('abcd', random.randrange(1, 4)):
            inner = self.pair(depth, is_frozen=is_frozen)
            old.append((name, inner.old))
            new.append((name, inner.new))
            makers[name] = inner.make
        for name in random.sample('ef', random.randrange(3)):
            type_, make = random.choice(SCALARS)
            new.append((name, type_, make(random)))
            makers[name] = lambda make=make: make(random)
        options = {'frozen': is_frozen, 'kw_only': True}
        if tag is None and random.random() < 0.5:
            added = [
                each if len(each) == 2 else (*each[:2], field(default=each[2])) for each in new
            ]
            classes = [make_dataclass('Record', each, **options) for each in (old, added)]
        else:
            is_array = tag is None and random.random() < 0.5
            options |= {'tag': tag, 'array_like': is_array}
            omits = not is_array and random.random() < 0.5
            classes = [
                msgspec.defstruct('Record', old, **options),
                msgspec.defstruct('Record', new, omit_defaults=omits, **options),
            ]
        return Pair(*classes, lambda: classes[1](**{name: make() for name, make in makers.items()}))

    def union(self, depth: int, is_frozen: bool) -> Pair:
        first, second = (self.record(depth, is_frozen, tag=tag) for tag in ('first', 'second'))
        if self.random.random() < 0.5:
            return Pair(first.old, second.new | first.new, first.make)
        make = lambda: self.random.choice([first, second]).make()  # noqa: E731
        return Pair(first.old | second.old, second.new | first.new, make)


def program(type_: Any, **attributes: Any) -> Any:
    """Return a new object with a value of that type in a list."""

    class State:
        values: list[type_]  # type: ignore[valid-type]

        def __init__(self) -> None:
            self.values = []
            vars(self).update(attributes)

        @command
        def add(self, value: type_) -> type_:  # type: ignore[valid-type]
            self.values.append(value)
            return value

    for name, value in attributes.items():
        setattr(State, name, value)
        State.__annotations__ |= {name: type(value)}
    return State()


@pytest.mark.asyncio
@pytest.mark.parametrize('seed', seeds(quick=15, more=200, total=600))
async def test_programs_understand_each_other(seed: int) -> None:
    pair = Types(Random(seed)).pair(3, is_frozen=False)
    state = program(pair.new, total=0)
    early, late, old = map(ObjectMachine, (state, program(pair.new, total=0), program(pair.old)))
    used = activate_schema(old.shape, '')
    assert find_missing(early.shape, used) == ''
    for machine in early, late, old:
        machine.use(Program(shape=used))
        apply(machine, SET_INITIAL_STATE, log(early, SET_INITIAL_STATE, early.initial, used))

    # A program that was upgraded early writes what is not in use yet. Snapshots leave that out.
    state.values += [pair.make() for _ in range(5)]
    state.total = 5
    snapshot = early.snapshot()
    for machine in old, late:
        machine.restore(json.loads(json.dumps(snapshot)))
        assert machine.snapshot() == snapshot

    # Each of them can send the same commands.
    for value in snapshot['parts']['']['values']:
        texts = [log(machine, 'add', {'value': value}, used) for machine in (early, old)]
        results = [apply(machine, 'add', text) for text in texts for machine in (early, late, old)]
        assert all(result == results[0] for result in results)
    assert early.snapshot() == late.snapshot() == old.snapshot()

    # Then all is in use, and equal everywhere.
    for machine in early, late:
        if waiting := machine.use(Program(shape=activate_schema(early.shape, used))):
            await waiting
    assert early.snapshot() == late.snapshot()
    assert state.total == 0
