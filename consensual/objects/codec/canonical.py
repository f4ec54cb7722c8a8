"""Writes values as JSON types in a normal form: the same for equal values in all processes.

The encoder alone leaves out some fields, and sets have another order in each process.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import fields, is_dataclass
from datetime import timedelta
from decimal import Decimal
from functools import cache
from types import MemberDescriptorType
from typing import Any, TypeVar
from uuid import UUID

import msgspec
from msgspec import inspect

from consensual.objects.codec.frozen_time import Real
from consensual.objects.codec.inspection import (
    annotation_of,
    attributes_of,
    class_of,
    container_base_of,
    field_names_of,
    walk,
)
from consensual.raft.schema.downgrade import sort_set

T = TypeVar('T')

MayAdd = Callable[[type, str], bool]

SCALARS = frozenset({type(None), bool, int, float, str})
"""Types whose values JSON represents as they are, and that cannot be changed."""

CONSTANTS = SCALARS | {bytes, Decimal, UUID, Real.date, timedelta, msgspec.UnsetType}
"""Types whose values cannot be changed. Equal values of the same type behave in the same way."""

_COLLECTIONS = frozenset({list, tuple, set, frozenset})
_encode = msgspec.json.Encoder().encode


def fill_in_defaults(value: Any, *, as_they_are: bool = False) -> None:
    """Give all dataclass objects in a value their own attributes, so that the encoder writes them.

    The decoder does not set a field that the text lacks if the class has a default for it. The
    value is then read from the class, and a later version of the application can change it there.

    as_they_are: `price: float = 0` gives 0, so that no command sees a change. Otherwise, 0.0.
    """
    kind: Any = type(value)
    if kind is dict:
        items: Iterable[Any] = value.values()
    elif kind in _COLLECTIONS:
        items = value
    else:
        fill_in_own_defaults(value, as_they_are=as_they_are)
        items = [getattr(value, name, None) for name in _nested_fields_of(kind)]
    for item in items:
        if type(item) not in CONSTANTS:
            fill_in_defaults(item, as_they_are=as_they_are)


def fill_in_own_defaults(record: Any, *, as_they_are: bool = False) -> None:
    """Like `fill_in_defaults`, for one object, but not for the objects in it."""
    kind: Any = type(record)
    if names := class_defaults_of(kind):
        own = record.__dict__
        for name in names:
            if name not in own:
                default = getattr(kind, name) if as_they_are else _copy_of_default(kind, name)
                object.__setattr__(record, name, default)


@cache
def class_defaults_of(type_: Any) -> tuple[str, ...]:
    """Return the fields of a dataclass whose defaults are attributes of the class."""
    names = [field.name for field in fields(type_)] if is_dataclass(type_) else []
    return tuple(
        name
        for name in names
        if hasattr(type_, name) and not isinstance(getattr(type_, name), MemberDescriptorType)
    )


@cache
def _copy_of_default(type_: Any, name: str) -> Any:
    return copy_default(getattr(type_, name), annotation_of(type_, name))


@cache
def _nested_fields_of(type_: Any) -> tuple[str, ...]:
    """Return the fields of a record that can contain dataclass objects without their defaults."""
    info = inspect.type_info(type_)
    return tuple(
        field.name
        for field in getattr(info, 'fields', ())
        # The types of the fields of a generic class are not known.
        if hasattr(type_, '__parameters__') or can_lack_defaults(walk(field.type, set()))
    )


def can_lack_defaults(types: Iterable[Any]) -> bool:
    """Return whether `fill_in_defaults` can change values of these types or forms."""
    return any(class_defaults_of(class_of(info)) for info in types)


def copy_default(value: T, type_: Any) -> T:
    """Return a default as other nodes would decode it: with `price: float = 0`, this is 0.0."""
    if _has_container_record(value):
        return value
    try:
        return msgspec.json.decode(_encode(value), type=type_)  # type: ignore[no-any-return]
    except (TypeError, ValueError):  # the default does not fit, as in `name: str = None`
        return value


def _has_container_record(value: Any) -> bool:
    """Return whether a default has a record that msgspec must not make; see `container_base_of`."""
    kind: Any = type(value)
    if container_base_of(kind):
        return True
    if isinstance(value, dict):
        return any(map(_has_container_record, value.values()))
    if isinstance(value, list | tuple | set | frozenset):
        return any(map(_has_container_record, value))
    own = attributes_of(value)
    return any(_has_container_record(own.get(name)) for name in field_names_of(kind))


def describe_state(
    value: Any,
    state: Any,
    *,
    is_complete: bool = True,
    may_add: MayAdd = lambda *_: True,
) -> Any:
    """Return the JSON types of a value, the same for equal values in all processes.

    The items of sets are put in order. Otherwise, equal sets would have another order in each
    process, because Python hashes strings with a random seed. The order of a dict is kept, because
    commands can depend on it.

    state: the value as JSON types, in which each set has the order in which Python iterates it.
    is_complete: also add fields that were left out because of `omit_defaults`, and sort sets of
        records regardless of the order of their fields. Versions of an application may differ in
        both.
    may_add: returns whether to add such a field. It gets the class and the name of the field.
    """
    return _describe(value, state, may_add if is_complete else None)


def _describe(value: object, state: Any, may_add: MayAdd | None) -> Any:
    """Like `describe_state`. `may_add` is None unless the state is to be complete."""
    if type(value) in CONSTANTS or type(value) is msgspec.Raw:
        return state
    if type(value) is set or type(value) is frozenset:
        return _describe_set(value, state, may_add)
    if type(value) is dict:
        items = _describe_items(value.values(), state.values(), may_add)
        return dict(zip(state, items, strict=True))
    if isinstance(value, list | tuple):
        return _describe_items(value, state, may_add)
    if isinstance(value, msgspec.Struct):
        return _describe_struct(value, state, may_add)
    if isinstance(state, dict):  # a dataclass, or a class of attrs
        return {key: _describe(getattr(value, key), part, may_add) for key, part in state.items()}
    return state  # such as an enum


def _describe_items(
    items: Iterable[object], states: Iterable[Any], may_add: MayAdd | None
) -> list[Any]:
    return [_describe(item, state, may_add) for item, state in zip(items, states, strict=True)]


def _describe_set(value: Collection[object], state: list[Any], may_add: MayAdd | None) -> list[Any]:
    has_only_strings = {*map(type, value)} <= {str}
    if has_only_strings:
        return sorted(state)
    items = _describe_items(value, state, may_add)
    return _sort_as_written(items) if may_add is None else sort_set(items)


def _describe_struct(struct: msgspec.Struct, state: Any, may_add: MayAdd | None) -> Any:
    names = dict(zip(struct.__struct_encode_fields__, struct.__struct_fields__, strict=True))
    if isinstance(state, list):  # with `array_like`, where a tag can precede the fields
        tag = state[: len(state) - len(names)]
        items = [getattr(struct, name) for name in names.values()]
        return tag + _describe_items(items, state[len(tag) :], may_add)
    if may_add is not None and struct.__struct_config__.omit_defaults:
        omitted = {}
        for key, name in names.items():
            item = getattr(struct, name)
            is_omitted = key not in state and item is not msgspec.UNSET
            if is_omitted and may_add(type(struct), name):
                omitted[key] = item
        state = state | msgspec.json.decode(_encode(omitted))
    described = {}
    for key, part in state.items():
        is_tag = key not in names
        described[key] = part if is_tag else _describe(getattr(struct, names[key]), part, may_add)
    return described


def _sort_as_written(items: list[Any]) -> list[Any]:
    return sorted(items, key=None if {*map(type, items)} == {str} else _encode)
