"""Measures and compares many values at once, column by column: see `comparison`.

A thousand records of one class are taken apart into one list for each field: a column. Built-in
functions work through each list, which is several times as fast as a Python loop over the records.
"""

from collections.abc import Iterator
from datetime import datetime, time
from enum import Enum
from itertools import chain, compress, repeat
from operator import attrgetter, is_, itemgetter
from typing import Any

from consensual.objects.normal_form import CONSTANTS
from consensual.objects.records import slots_of
from consensual.raft.chunks import Batches

FEW = 4000
"""Number of values that can be copied at once, which takes a few milliseconds."""

TEXT_PER_VALUE = 256
"""Characters or bytes that take about as long to copy as one more value."""

_CONTAINERS = dict, list, tuple, set, frozenset
_flatten = chain.from_iterable
_zone_of = attrgetter('tzinfo', 'fold')


def is_small(value: Any) -> bool:
    """Return whether a value has at most `FEW` nested values. Quick even for a huge value."""
    columns, count = [[value]], 0
    while columns:
        column = columns.pop()
        types = [*map(type, column)]
        kinds = {*types}
        for kind in kinds:
            values = select(column, types, kind) if len(kinds) > 1 else column
            if kind is str or kind is bytes:
                count += sum(map(len, values)) // TEXT_PER_VALUE
            elif issubclass(kind, _CONTAINERS):
                count += sum(map(len, values))
                if count <= FEW:
                    columns.append([*_flatten(values)])  # for dicts, these are the keys
                    if issubclass(kind, dict):
                        columns.append([*_flatten(map(dict.values, values))])
            elif kind is Batches:
                return False
            elif kind not in CONSTANTS and not issubclass(kind, Enum):
                names = _names_of(values[0])
                count += len(values) * len(names)
                columns += [[*map(getattr, values, repeat(name), repeat(None))] for name in names]
            if count > FEW:
                return False
    return True


def are_exact_copies(values: list[Any], copies: list[Any], objects: list[list[Any]]) -> bool:
    """Return True if the copies have the same types and values; False if that is not certain.

    values, copies: lists of the same length.
    objects: gets the containers and records that were found, in lists of one type each. The caller
        checks whether one of them is in two places.
    """
    try:
        return _are_exact(values, copies, objects)
    except (AttributeError, KeyError):  # objects of one class have different attributes
        return False


def _are_exact(values: list[Any], copies: list[Any], objects: list[list[Any]]) -> bool:
    types = [*map(type, values)]
    if types != [*map(type, copies)]:
        return False
    kinds = {*types}
    if kinds <= CONSTANTS:
        return values == copies
    if len(kinds) > 1:
        return all(
            _are_exact(select(values, types, kind), select(copies, types, kind), objects)
            for kind in kinds
        )
    kind: Any = kinds.pop()
    if issubclass(kind, Enum):
        return values == copies
    if issubclass(kind, datetime | time):
        return values == copies and [*map(_zone_of, values)] == [*map(_zone_of, copies)]
    objects.append(values)
    if issubclass(kind, _CONTAINERS) and [*map(len, values)] != [*map(len, copies)]:
        return False
    if issubclass(kind, set | frozenset):  # their items have no order, so they cannot be paired
        items = {*map(type, _flatten(values)), *map(type, _flatten(copies))}
        return len(items) <= 1 and items <= CONSTANTS and values == copies
    if hasattr(values[0], '__dict__') and len({*map(len, map(vars, chain(values, copies)))}) > 1:
        return False
    pairs = zip(_columns_of(values, values[0]), _columns_of(copies, values[0]), strict=True)
    return all(_are_exact([*column], [*other], objects) for column, other in pairs)


def _columns_of(values: list[Any], sample: Any) -> list[Iterator[Any]]:
    """Return the columns of a list of values like the sample."""
    if isinstance(sample, dict):
        return [_flatten(values), _flatten(map(dict.values, values))]
    if isinstance(sample, list | tuple):
        return [_flatten(values)]
    kind: Any = type(sample)
    own = [*map(vars, values)] if hasattr(sample, '__dict__') else []
    return [
        *(map(itemgetter(name), own) for name in getattr(sample, '__dict__', ())),
        *(map(attrgetter(name), values) for name in slots_of(kind)),
    ]


def _names_of(record: Any) -> list[str]:
    kind: Any = type(record)
    return [*getattr(record, '__dict__', ()), *slots_of(kind)]


def select(values: list[Any], types: list[type], kind: type) -> list[Any]:
    """Return the values that have exactly this type."""
    return [*compress(values, map(is_, types, repeat(kind)))]
