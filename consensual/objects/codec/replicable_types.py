"""Which types JSON can represent exactly, and what their encoders and decoders leave out.

Each function takes `info`, the description of one type from `msgspec.inspect`.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from pathlib import PurePath
from typing import Any

from msgspec import inspect

from consensual.objects.codec.inspection import class_of

KEYS = (
    inspect.StrType,
    inspect.IntType,
    inspect.EnumType,
    inspect.LiteralType,
    inspect.DateTimeType,
    inspect.DateType,
    inspect.UUIDType,
)
"""The types that the keys of a dict can have."""

_SUBSTITUTES: dict[type, str] = {
    deque: 'a list',
    defaultdict: 'a dict, and its method `setdefault`',
    Counter: 'a dict, and its method `get`',
    OrderedDict: 'a dict, which also keeps its order',
    PurePath: 'a str',
}
"""What to use instead of types that JSON cannot represent."""


def find_problem(info: Any) -> str:
    """Return why values of a type can change on their way through JSON; '' if they cannot."""
    if isinstance(info, inspect.CustomType) and info.cls is not object:
        substitutes = (text for type_, text in _SUBSTITUTES.items() if issubclass(info.cls, type_))
        return (
            f'JSON cannot represent the type {info.cls.__name__}: '
            f'use {next(substitutes, "a dataclass")}'
        )
    if isinstance(info, inspect.DictType) and not isinstance(
        info.key_type, (*KEYS, inspect.AnyType)
    ):
        return 'the keys of a dict must have one type: str, int, an enum, a date or a UUID'
    return ''


def ignores_fields(info: Any) -> bool:
    """Return whether the decoder ignores fields that the type does not have."""
    if isinstance(info, inspect.StructType):
        return not info.forbid_unknown_fields
    return isinstance(info, inspect.DataclassType | inspect.TypedDictType)


def omits_defaults(info: Any) -> bool:
    """Return whether the encoder leaves out fields that have their defaults."""
    return isinstance(info, inspect.StructType) and class_of(info).__struct_config__.omit_defaults
