"""A snapshot fails rather than reset an object that a hook or `cached_property` has set."""

import hashlib
import io
import itertools
import threading
from array import array
from dataclasses import dataclass, field
from functools import cached_property
from operator import methodcaller
from random import Random, SystemRandom

import pytest

from consensual import command
from consensual.objects.machine import ObjectMachine


def house_with(make, count):
    @dataclass
    class Room:
        number: int

        def __post_init__(self):
            self.helper = make()

    @dataclass
    class House:
        rooms: list[Room] = field(default_factory=list)

        @command
        def touch(self) -> None: ...

    return House([*map(Room, range(count))])


USES = {
    'count': (itertools.count, next),
    'list_iterator': (lambda: iter([1, 1]), next),
    'Random': (lambda: Random(1), Random.random),
    'blake2b': (hashlib.blake2b, methodcaller('update', b'a')),
    'shake': (hashlib.shake_128, methodcaller('update', b'a')),
    'StringIO': (io.StringIO, methodcaller('write', 'a')),
    'array': (lambda: array('i'), methodcaller('append', 1)),
    'bytearray': (bytearray, methodcaller('append', 1)),
}


@pytest.mark.parametrize('count', [1, 20, 300])
@pytest.mark.parametrize('name', USES)
def test_snapshot_fails_once_a_helper_differs_from_a_new_one(name, count):
    make, use = USES[name]
    machine = ObjectMachine(house := house_with(make, count))
    machine.snapshot()
    use(house.rooms[-1].helper)
    with pytest.raises(ValueError, match='that a hook has set, and that would start again'):
        machine.snapshot()


@pytest.mark.parametrize('make', [lambda: (n for n in 'ab'), lambda: itertools.cycle('ab'), Random])
def test_helper_that_cannot_be_reproduced_fails_snapshots_but_not_the_start(make):
    machine = ObjectMachine(house_with(make, 1))
    with pytest.raises(ValueError, match='that a hook has set'):
        machine.snapshot()


class Endless:
    def __init__(self):
        self.position = 0

    def __iter__(self):
        return self

    def __next__(self):
        return self.position


@pytest.mark.parametrize('count', [1, 20])
@pytest.mark.parametrize('make', [threading.Lock, threading.Condition, SystemRandom, Endless])
def test_helper_without_hidden_state_allows_snapshots(make, count):
    machine = ObjectMachine(house_with(make, count))
    assert len(machine.snapshot()['parts']['']['rooms']) == count


def house_with_cache(make):
    @dataclass
    class Cached:
        made: int = 0

        @cached_property
        def helper(self):
            self.made += 1
            return make()

    @dataclass
    class House(Cached):
        room: Cached = field(default_factory=Cached)

        @command
        def touch(self) -> None: ...

    return House()


class Ids(Endless):
    def __next__(self):
        self.position += 1
        return self.position


@pytest.mark.parametrize('is_nested', [False, True])
@pytest.mark.parametrize('name', [*USES, 'own iterator'])
def test_snapshot_fails_once_a_cached_helper_has_advanced(name, is_nested):
    make, use = USES.get(name, (Ids, next))
    machine = ObjectMachine(house := house_with_cache(make))
    owner = house.room if is_nested else house
    helper = owner.helper
    machine.snapshot()
    use(helper)
    with pytest.raises(ValueError, match=r'cached_property \w+.helper .* would start again'):
        machine.snapshot()
    assert owner.made == 1


@pytest.mark.parametrize(
    'make',
    [
        threading.Lock,
        SystemRandom,
        lambda: 'memo',
        lambda: array('d', [float('nan')]),
        lambda: pytest.importorskip('numpy').array([object()]),
        lambda: io.BufferedReader(io.BytesIO()),
    ],
)
def test_cached_lock_memo_or_file_allows_snapshots(make):
    machine = ObjectMachine(house := house_with_cache(make))
    assert house.helper is not None
    assert machine.snapshot()['parts']['']['made'] == 1
