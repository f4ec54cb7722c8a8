"""Detaches the result of a processor from the state, without running the hooks of its records."""

from collections.abc import Callable, Iterable
from copy import copy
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
        return partial(_copy_fields, kind.__struct_fields__, force_setattr)
    if hasattr(kind, '__attrs_attrs__'):
        names = [field.name for field in kind.__attrs_attrs__]
        return partial(_copy_fields, names, object.__setattr__)
    if hasattr(kind, '__dataclass_fields__'):
        if hasattr(kind, '__slots__') or issubclass(kind, dict | list | set):
            return partial(_copy_fields, [field.name for field in fields(kind)], object.__setattr__)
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


def _copy_fields(names: Iterable[str], assign: Callable[[Any, str, Any], None], record: Any) -> Any:
    """Copy only the fields deeply: another attribute may refer to the whole state."""
    clone = copy(record)
    for name in names:
        if type(value := getattr(record, name, None)) not in _IMMUTABLE_TYPES:
            assign(clone, name, copy_result(value))
    return clone


def _copy_container(container: Any) -> Any:
    if isinstance(container, tuple):
        is_flat = _IMMUTABLE_TYPES.issuperset(map(type, container))
        return container if is_flat else tuple.__new__(type(container), map(copy_result, container))
    clone = copy(container)
    if isinstance(container, list):
        list.__setitem__(clone, slice(None), map(copy_result, container))
    elif isinstance(container, dict):
        for key, value in container.items():
            dict.__setitem__(clone, key, copy_result(value))
    return clone
