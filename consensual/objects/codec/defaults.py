"""Finds the defaults of fields, attributes and parameters, and decides whether they are constant.

If an upgrade adds a field to a class, each node adds its default to the old data by itself. So that
default must be constant: the same on all nodes, and for ever. Any other default, such as
`default_factory=uuid4`, is filled in once, by the node that sends a command.
"""

import builtins
from collections.abc import Callable
from copy import deepcopy
from dataclasses import MISSING, is_dataclass
from dataclasses import fields as dataclass_fields
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import partial
from types import CodeType, FunctionType, ModuleType, NoneType
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

_SCALARS = bool, int, float, str, bytes, Decimal, UUID, date, datetime, time, timedelta, timezone
_CONTAINERS = list, dict, set, frozenset, tuple, bytearray
_FUNCTIONS = abs, enumerate, len, map, max, min, range, reversed, round, sorted, sum, zip, deepcopy
_CLOCKS = {'now', 'today', 'utcnow', 'fromtimestamp', 'astimezone'}
"""Names of methods of dates that depend on the clock or the time zone of the host."""


class Default(NamedTuple):
    """The default of a field.

    make: returns the default value; a new object each time if the value is mutable.
    is_constant: the value is the same for each call, and on each node.
    """

    make: Callable[[], Any]
    is_constant: bool


def default_of(field: Any) -> Default | None:
    """Return the default of a field of `dataclasses`, `msgspec.structs` or `msgspec.inspect`."""
    factory, value = field.default_factory, field.default
    # `decorators.Method` wraps the default of a parameter in this way.
    if isinstance(factory, partial) and factory.func is deepcopy:
        return Default(factory, is_constant=True)
    if factory not in (MISSING, msgspec.NODEFAULT):
        return Default(factory, _is_constant(factory, set()))
    if value in (MISSING, msgspec.NODEFAULT):
        return None
    return Default(lambda: value, is_constant=True)


def default_of_attribute(type_: type, name: str) -> Default | None:
    """Return the default of an attribute of new objects, or None."""
    fields: Any = ()
    if is_dataclass(type_):
        fields = dataclass_fields(type_)
    elif issubclass(type_, msgspec.Struct):
        fields = msgspec.structs.fields(type_)
    for field in fields:
        if field.name == name:
            return default_of(field)
    value = getattr(type_, name, MISSING)
    return None if value is MISSING else Default(lambda: value, is_constant=True)


def _is_constant(value: Any, seen: set[int]) -> bool:
    """Return whether a value, or what a function or class returns, is the same in all processes.

    False if that is not certain. It is certain for literals, containers, records, and functions
    that use nothing else. The result is a part of the schema, which logs contain: with another
    result for the same factory, an unchanged application would not open its data.

    seen: the ids of the functions and classes that were visited, to end recursion.
    """
    if any(value is each for each in (*_SCALARS, *_CONTAINERS, *_FUNCTIONS)):
        return True
    if isinstance(value, (NoneType, *_SCALARS, Enum)):
        return True
    if isinstance(value, _CONTAINERS):
        items = [*value, *value.values()] if isinstance(value, dict) else value
        return all(_is_constant(item, seen) for item in items)
    if isinstance(value, partial):
        return all(_is_constant(each, seen) for each in (value.func, value.args, value.keywords))
    if id(value) in seen:
        return True
    seen.add(id(value))
    if isinstance(value, FunctionType):
        names = _names_in(value.__code__)
        known = {**vars(builtins), **value.__globals__}
        used = [known[name] for name in names if name in known]
        modules = [each for each in used if isinstance(each, ModuleType)]
        used = [each for each in used if not isinstance(each, ModuleType)]
        used += [vars(module)[name] for module in modules for name in names & vars(module).keys()]
        used += [cell.cell_contents for cell in value.__closure__ or ()]
        used += [*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()]
        return not names & _CLOCKS and _is_constant(used, seen)
    if not isinstance(value, type) or issubclass(value, Enum):
        return isinstance(value, type)  # True for an enum class, False for any other object
    if is_dataclass(value):
        fields: Any = dataclass_fields(value)
    elif issubclass(value, msgspec.Struct):
        fields = msgspec.structs.fields(value)
    else:
        return False
    defaults = [default for field in fields if (default := default_of(field))]
    return all(default.is_constant for default in defaults) and _is_constant(
        getattr(value, '__post_init__', None), seen
    )


def _names_in(code: CodeType) -> set[str]:
    """Return the names of all attributes and globals that the code uses, also in nested code."""
    inner = (_names_in(each) for each in code.co_consts if isinstance(each, CodeType))
    return set(code.co_names).union(*inner)
