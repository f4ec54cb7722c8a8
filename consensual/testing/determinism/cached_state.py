"""Finds state that commands keep in a `cached_property`, which snapshots leave out.

Comparing copies shows that only if the test also reads the data. So this module compares each
cached value with what a restored object computes. A true cache is equal to that, unless it is a
*memo*: a dict whose entries are added when they are first needed, and then read and never changed.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from copy import deepcopy
from enum import Enum
from typing import Any

from consensual.objects.codec.inspection import attributes_of, is_cached
from consensual.objects.machine import MethodMachine
from consensual.testing.determinism.process import Call, apply

Path = tuple[Any, ...]
"""The attribute names, keys and positions that lead from the parts of a machine to an object."""


def find_cached(machine: MethodMachine) -> list[tuple[Path, object, str]]:
    """Return each `cached_property` that has a value: its owner's path, its owner, and its name."""
    return [
        (path, owner, name)
        for path, owner in _objects_of(machine).items()
        for name in getattr(owner, '__dict__', ())
        if is_cached(type(owner), name)
    ]


async def find_cached_state(make: Callable[[], MethodMachine], calls: Sequence[Call]) -> str | None:
    """Describe the first command whose data a restart would lose; None if there is none.

    make: returns a new machine with the initial state.
    calls: they have the same effects on a restored copy. Queries are left out: they may fill
        any cache.
    """
    machine = make()
    commands = [call for call in calls if not call.is_query]
    memos: set[tuple[type, str]] = set()
    for count, call in enumerate(commands, 1):
        await apply(machine, call)
        for path, owner, name, computed in _find_differences(machine, make):
            if (type(owner), name) in memos:
                continue
            if await _is_memo(make, commands, count, path, name):
                memos.add((type(owner), name))
                continue
            return (
                f'{call.name}({call.arguments}) leaves {vars(owner)[name]!r:.200} in '
                f'{type(owner).__name__}.{name}, but after a restart the value is '
                f'{computed!r:.200}, because snapshots do not include a `cached_property`. Keep '
                'state in an annotated attribute, and delete cached values when they become stale'
            )
    return None


def _find_differences(
    machine: MethodMachine, make: Callable[[], MethodMachine]
) -> list[tuple[Path, object, str, object]]:
    """Return the items of `find_cached` that a restore changes, each with its new value."""
    cached = find_cached(machine)
    if not cached:
        return []
    copies = make(), make()
    for copy in copies:
        copy.restore(machine.snapshot())
    one, other = map(_objects_of, copies)
    differences = []
    for path, owner, name in cached:
        with suppress(Exception):  # of the user's property or `==`: then nothing is known
            computed = getattr(one[path], name)
            is_comparable = computed == getattr(other[path], name)  # not so for a lock, for example
            if is_comparable and computed != vars(owner)[name]:
                differences.append((path, owner, name, computed))
    return differences


async def _is_memo(
    make: Callable[[], MethodMachine], commands: Sequence[Call], count: int, path: Path, name: str
) -> bool:
    """Return whether the later commands read the entries of a cached dict, and change none.

    count: how many commands it takes to fill it. One copy then gets useless values instead.
    """
    intact = make()
    spoilt = make()
    for call in commands[:count]:
        await apply(intact, call)
        await apply(spoilt, call)
    kept, useless = (getattr(_objects_of(each)[path], name) for each in (intact, spoilt))
    if not isinstance(kept, dict):
        return False
    try:
        entries = {key: deepcopy(value) for key, value in kept.items() if value == useless[key]}
    except Exception:  # noqa: BLE001 - such values could not be state
        return True
    for key in useless:
        useless[key] = False if kept[key] is True else object()
    is_read = False
    for call in commands[count - 1 :]:
        expected = await _effect_of(intact, call)
        is_read = is_read or await _effect_of(spoilt, call) != expected
        if any(kept.get(key, value) != value for key, value in entries.items()):
            return False
    return is_read


async def _effect_of(machine: MethodMachine, call: Call) -> object:
    outcome = await apply(machine, call)
    try:
        return outcome, machine.snapshot()
    except Exception:  # noqa: BLE001 - a useless value has got into the state
        return None


def _objects_of(machine: MethodMachine) -> dict[Path, object]:
    return dict(_walk([part.instance for part in machine.parts], (), set()))


def _walk(value: Any, path: Path, seen: set[int]) -> Iterator[tuple[Path, object]]:
    """Yield the objects with attributes in a value, but not those in cached values."""
    if id(value) in seen or isinstance(value, str | int | float | bytes | Enum | type | None):
        return
    seen.add(id(value))
    if isinstance(value, dict):
        children = dict(value)
    elif isinstance(value, list | tuple | deque):
        children = dict(enumerate(value))
    else:
        yield path, value
        attributes = attributes_of(value).items()
        children = {name: each for name, each in attributes if not is_cached(type(value), name)}
    for key, child in children.items():
        yield from _walk(child, (*path, key), seen)
