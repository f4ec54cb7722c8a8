"""Detaches the result of a processor from the state, without running the user's hooks.

`copy` would run them: `__copy__` may return the object itself, and the `__setitem__` of the copy
may write to an attribute that it shares with the state.
"""

from collections import defaultdict
from collections.abc import Callable, Container
from copy import deepcopy
from dataclasses import fields
from enum import Enum
from functools import lru_cache, partial
from typing import Any

import msgspec
from msgspec.structs import force_setattr

_IMMUTABLE_TYPES = frozenset([type(None), bool, int, float, str, bytes, msgspec.Raw])


def copy_result(result: Any) -> Any:
    """Return a deep copy of a result that JSON can represent, so that no command can change it.

    `deepcopy` would run the `__post_init__` of a `Struct` again, and take 20 times as long for a
    flat list or dict.
    """
    kind: Any = type(result)
    if kind in _IMMUTABLE_TYPES:
        return result
    if kind is list or kind is tuple:
        is_flat = _IMMUTABLE_TYPES.issuperset(map(type, result))
        return kind(result if is_flat else map(copy_result, result))
    if kind is dict:
        if _IMMUTABLE_TYPES.issuperset(map(type, result.values())):
            return result.copy()
        return {key: copy_result(value) for key, value in result.items()}
    return _find_copier(kind)(result)


@lru_cache(maxsize=1024)
def _find_copier(kind: Any) -> Callable[[Any], Any]:
    """Return the function that copies a record, a set, or a subclass of a container."""
    if issubclass(kind, Enum):
        return _keep
    if issubclass(kind, msgspec.Struct):
        return _copy_struct
    if hasattr(kind, '__attrs_attrs__'):
        names = [field.name for field in kind.__attrs_attrs__]
        return partial(_copy_fields, names)
    if hasattr(kind, '__dataclass_fields__'):
        if hasattr(kind, '__slots__') or issubclass(kind, dict | list | set):
            return partial(_copy_fields, [field.name for field in fields(kind)])
        return _copy_dataclass
    return _copy_container if issubclass(kind, dict | list | tuple | set | bytearray) else _keep


def _keep(value: Any) -> Any:
    return value


def _copy_dataclass(record: Any) -> Any:
    """The fast path of `_copy_fields`, for a dataclass that has only a `__dict__`."""
    clone = object.__new__(type(record))
    attributes = vars(clone)
    attributes.update(vars(record))
    for name, value in attributes.items():
        if type(value) not in _IMMUTABLE_TYPES and name in record.__dataclass_fields__:
            attributes[name] = copy_result(value)
    return clone


def _copy_struct(record: Any) -> Any:
    struct: Any = msgspec.Struct
    clone = struct.__copy__(record)
    for name in record.__struct_fields__:
        if type(value := getattr(record, name, None)) not in _IMMUTABLE_TYPES:
            force_setattr(clone, name, copy_result(value))
    return clone


def _copy_fields(names: Container[str], record: Any) -> Any:
    """Copy only the fields deeply: another attribute may refer to the whole state."""
    clone = _copy_items(record)
    for name, value in _read_attributes(record).items():
        object.__setattr__(clone, name, copy_result(value) if name in names else value)
    return clone


def _copy_container(container: Any) -> Any:
    """Copy the attributes deeply, too: they may describe the items, as in a sorted dict."""
    if isinstance(container, tuple):
        is_flat = _IMMUTABLE_TYPES.issuperset(map(type, container))
        return container if is_flat else tuple.__new__(type(container), map(copy_result, container))
    clone = _copy_items(container)
    memo = {id(container): clone}
    for name, value in _read_attributes(container).items():
        object.__setattr__(clone, name, deepcopy(value, memo))
    return clone


def _copy_items(value: Any) -> Any:
    """Return a new instance of the same class, with copies of any items, but no attributes."""
    kind = type(value)
    base: Any = next(it for it in kind.__mro__ if it.__module__ in ('builtins', 'collections'))
    clone = base.__new__(kind)
    if isinstance(value, defaultdict):
        clone.default_factory = value.default_factory
    if isinstance(value, dict):
        for key, item in base.items(value):
            base.__setitem__(clone, key, copy_result(item))
    elif isinstance(value, list):
        list.extend(clone, map(copy_result, list.__iter__(value)))
    elif isinstance(value, set | bytearray):
        base.__init__(clone, value)
    return clone


def _read_attributes(value: Any) -> dict[str, Any]:
    """Return what an object has in its `__dict__` and in its slots."""
    state: Any = object.__getstate__(value)
    attributes, slots = state if type(state) is tuple else (state, None)
    return {**(attributes or {}), **(slots or {})}
