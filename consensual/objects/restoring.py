"""Restores dataclasses and other records from JSON exactly, although `__post_init__` runs again.

A class can use `__post_init__` to check its fields, or to compute some of them. Example::

    @dataclass
    class Order:
        due: date
        created: float = field(init=False)

        def __post_init__(self) -> None:
            if self.due < date.today():
                raise ValueError('too late')
            self.created = time.time()

An `Order` that one node has made must be the same on all others, also when they are started again
tomorrow. So after `__post_init__`, the fields get the values that were stored.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from types import GenericAlias, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    NotRequired,
    Required,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

import msgspec
from msgspec import inspect

from consensual.objects.defaults import default_of
from consensual.objects.records import annotation_of, copy_without_code, substitute

ARRAYS: dict[type, type] = {
    inspect.ListType: list,
    inspect.SetType: set,
    inspect.FrozenSetType: frozenset,
    inspect.VarTupleType: tuple,
}
"""The collections that are JSON arrays with items of one type, by their `msgspec.inspect` class."""

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder().decode
_info_of = cache(inspect.type_info)


def walk(info: Any, seen: set[Any], *, skips_metadata: bool = False) -> Iterator[Any]:
    """Yield a type and all types that it contains, as `msgspec.inspect` describes them.

    seen: the classes that were visited; pass an empty set.
    skips_metadata: do not look into types that have a title or a description in `Annotated`.
    """
    yield info
    if skips_metadata and isinstance(info, inspect.Metadata):
        return
    if (cls := getattr(info, 'cls', None)) in seen:
        return  # a class that contains itself
    if cls is not None:
        seen.add(cls)
    inner = [getattr(info, name, None) for name in ('type', 'item_type', 'key_type', 'value_type')]
    inner += [*getattr(info, 'item_types', ()), *getattr(info, 'types', ())]
    inner += [field.type for field in getattr(info, 'fields', ())]
    for part in inner:
        if isinstance(part, inspect.Type):  # not None, nor the value of a `Literal`
            yield from walk(part, seen, skips_metadata=skips_metadata)


def class_of(info: Any) -> Any:
    """Return the class of a type, also of a generic one, or None."""
    cls = getattr(info, 'cls', None)
    return getattr(cls, '__origin__', cls)


@cache
def runs_code(type_: Any) -> bool:
    """Return whether a type contains a class with `__post_init__`."""
    types = walk(_info_of(type_), set())
    return any(hasattr(class_of(info), '__post_init__') for info in types)


@cache
def _decoder(type_: Any) -> Callable[[bytes], Any]:
    return msgspec.json.Decoder(type_).decode


def restore(type_: Any, text: str | bytes) -> Any:
    """Return the value of a type that was encoded as this JSON text.

    Raises `ValueError` if the text does not fit to the type.
    """
    return _build(type_, _decode(text))


def _build(type_: Any, value: Any) -> Any:
    """Return a value of the type from JSON types."""
    origin, arguments = get_origin(type_), get_args(type_)
    if origin in (Final, Required, NotRequired):
        return _build(arguments[0], value)
    if not runs_code(type_):
        return _decoder(type_)(_encode(value))
    if (inner := _unwrap(type_)) is not None:
        return _build(inner, value)
    if origin in (Union, UnionType):
        members = [each for each in arguments if each is not msgspec.UnsetType]
        fitting = [each for each in members if runs_code(each) and _fits(each, value)]
        # Otherwise the value is of a member without `__post_init__`: the decoder is enough.
        return _build(fitting[0], value) if fitting else _decoder(type_)(_encode(value))
    match info := _info_of(type_):
        case inspect.DictType():
            keys = _decoder(GenericAlias(dict, (arguments[0], None)))(_encode(dict.fromkeys(value)))
            items = [_build(arguments[1], item) for item in value.values()]
            return dict(zip(keys, items, strict=True))
        case inspect.TupleType():
            return tuple(_build(*pair) for pair in zip(arguments, value, strict=True))
    for kind, make in ARRAYS.items():
        if isinstance(info, kind):
            return make(_build(arguments[0], item) for item in value)
    return _build_record(info, type_, value)


def _unwrap(type_: Any) -> Any:
    """Return the type that an annotation stands for, or None if it stands only for itself."""
    if get_origin(type_) is Annotated:
        return get_args(type_)[0]
    if isinstance(type_, TypeVar):  # in a generic class without arguments
        return type_.__bound__
    if hasattr(type_, '__value__'):  # `type X = …`
        return substitute(type_.__value__, type_)
    return getattr(type_, '__supertype__', None)  # `NewType`


def _fits(type_: Any, value: Any) -> bool:
    """Return whether a JSON value belongs to this member of a union."""
    info: Any = _info_of(type_)
    if isinstance(info, inspect.Metadata):  # the type has a title or a description
        info = info.type
    is_array = isinstance(info, (inspect.NamedTupleType, inspect.TupleType, *ARRAYS))
    if not isinstance(value, list if is_array or getattr(info, 'array_like', False) else dict):
        return False
    tag = getattr(info, 'tag', None)
    return tag is None or tag == value[0 if info.array_like else info.tag_field]


def _build_record(info: Any, type_: Any, value: Any) -> Any:
    cls = class_of(info)
    names = {field.encode_name: field.name for field in info.fields}
    if isinstance(value, list):
        items = value[1:] if getattr(info, 'tag', None) is not None else value
        value = dict(zip(names, items, strict=False))
    fields = {  # in the stored order, which a `TypedDict` keeps
        names[key]: _build(annotation_of(type_, names[key]), item)
        for key, item in value.items()
        if key in names
    }
    if isinstance(info, inspect.TypedDictType):
        return fields
    if isinstance(info, inspect.NamedTupleType):
        return cls(**fields)
    # `__post_init__` gets copies, because it can also change the values in the fields.
    copies = copy_without_code(fields) if hasattr(cls, '__post_init__') else fields
    if isinstance(info, inspect.StructType):
        record, change = cls(**copies), msgspec.structs.force_setattr
    else:
        record, change = _make_dataclass(info, copies), object.__setattr__
    for name, item in fields.items():
        change(record, name, item)
    return record


def _make_dataclass(info: Any, fields: dict[str, Any]) -> Any:
    """Make an object as `__init__` does. Ignore errors of `__post_init__`: it passed once."""
    record = object.__new__(class_of(info))
    for field in info.fields:
        if field.name in fields:
            object.__setattr__(record, field.name, fields[field.name])
        elif default := default_of(field):
            object.__setattr__(record, field.name, default.make())
    if hasattr(record, '__post_init__'):
        with suppress(Exception):
            record.__post_init__()
    return record
