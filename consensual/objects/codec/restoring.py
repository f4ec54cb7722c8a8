"""Restores stored records as they were, whatever the hooks of their classes say now.

Hooks are `__post_init__`, and in an attrs class the validators, `__attrs_pre_init__` and
`__attrs_post_init__`. They check the fields, or compute some of them. Example::

    @dataclass
    class Order:
        due: date
        created: float = field(init=False)

        def __post_init__(self) -> None:
            if self.due < date.today():
                raise ValueError('too late')
            self.created = time.time()

An `Order` that one node has made must be the same on all others, also when they are started again
tomorrow. One rule holds for each record: its hooks run, because they may set attributes that are
not stored. Their errors are ignored, and a stored field that they change is put back.

There are two exceptions. msgspec cannot make a `Struct` whose hook raises. And in data of earlier
protocol versions, hooks have the effects that they had then; see `_RecordBuilder`.

If no hook raises or changes a stored field, this is what msgspec's decoder does, many times faster.
So `Copier.restore` tries that first.
"""

import typing
from collections.abc import Callable
from contextlib import suppress
from dataclasses import is_dataclass
from enum import Enum
from functools import cache, cached_property, partial, wraps
from types import GenericAlias, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    NotRequired,
    ParamSpec,
    Required,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

import msgspec
from msgspec import UNSET, Raw, Struct, inspect

from consensual.objects.codec.canonical import CONSTANTS, describe_state
from consensual.objects.codec.defaults import default_of
from consensual.objects.codec.inspection import (
    annotation_of,
    attributes_of,
    class_of,
    copy_without_code,
    set_field,
    substitute,
    walk,
)

ARRAYS: dict[type, type] = {
    inspect.ListType: list,
    inspect.SetType: set,
    inspect.FrozenSetType: frozenset,
    inspect.VarTupleType: tuple,
}
"""The collections that are JSON arrays with items of one type, by their `msgspec.inspect` class."""

SETS = inspect.SetType, inspect.FrozenSetType

P = ParamSpec('P')
R = TypeVar('R')

Text = str | bytes | Raw
Build = Callable[[Text], Any]

_QUALIFIERS = Final, Required, NotRequired, getattr(typing, 'ReadOnly', Final)

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder().decode
_split_array = msgspec.json.Decoder(list[Raw]).decode
_split_object = msgspec.json.Decoder(dict[str, Raw]).decode
_split = msgspec.json.Decoder(dict[str, Raw] | list[Raw] | str | int | float | bool | None).decode


def _cache_if_hashable(function: Callable[P, R]) -> Callable[P, R]:
    """Like `cache`, but for annotations: `Annotated` can hold any object, such as a dict."""
    cached: Any = cache(function)

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> R:
        try:
            hash(args)
        except TypeError:
            return function(*args, **kwargs)
        result: R = cached(*args, **kwargs)
        return result

    return call


_info_of = _cache_if_hashable(inspect.type_info)


@_cache_if_hashable
def has_hooks(type_: Any) -> bool:
    """Return whether a type contains a class with hooks."""
    return any(hooks_of(class_of(info)) for info in walk(_info_of(type_), set()))


@_cache_if_hashable
def has_floats(type_: Any) -> bool:
    """Return whether a type contains `float`."""
    return any(isinstance(info, inspect.FloatType) for info in walk(_info_of(type_), set()))


def _is_attrs(cls: Any) -> bool:
    return hasattr(cls, '__attrs_attrs__') and not is_dataclass(cls)


def hooks_of(cls: Any) -> list[Callable[[Any], object]]:
    """Return what msgspec's decoder calls with a new record, in order. It calls no converters."""
    if not _is_attrs(cls):
        has_hook = hasattr(cls, '__post_init__') and (is_dataclass(cls) or issubclass(cls, Struct))
        return [cls.__post_init__] if has_hook else []
    hooks = [
        getattr(cls, '__attrs_pre_init__', None),
        *(partial(_validate, field) for field in cls.__attrs_attrs__ if field.validator),
        getattr(cls, '__attrs_post_init__', None),
    ]
    return [hook for hook in hooks if hook is not None]


def _validate(field: Any, record: Any) -> None:
    field.validator(record, field, getattr(record, field.name))


@_cache_if_hashable
def find_builder(type_: Any, protocol: int, keeps_numbers: bool = False) -> Build:
    """Return a function that returns the value of a stored JSON text.

    That function raises `ValueError` if the text does not fit to the type. It does not check the
    length of a collection with hooks in it, so it cannot validate new values.

    protocol: the protocol version under which the text was stored.
    keeps_numbers: an int in the place of a float stays an int.
    """
    origin, arguments = get_origin(type_), get_args(type_)
    if origin in _QUALIFIERS:
        return find_builder(arguments[0], protocol, keeps_numbers)
    if keeps_numbers and type_ in (float, float | None):
        return msgspec.json.Decoder(type_ | int).decode
    if not (has_hooks(type_) or (keeps_numbers and has_floats(type_))) or isinstance(
        _info_of(type_), inspect.FloatType
    ):
        return msgspec.json.Decoder(type_).decode
    if (inner := _unwrap(type_)) is not None:
        return find_builder(inner, protocol, keeps_numbers)
    if origin in (Union, UnionType):
        return _union_builder(type_, protocol, keeps_numbers)
    info = _info_of(type_)
    if isinstance(info, inspect.DictType):
        split = msgspec.json.Decoder(GenericAlias(dict, (arguments[0], Raw))).decode
        build = find_builder(arguments[1], protocol, keeps_numbers)
        return lambda text: {key: build(item) for key, item in split(text).items()}
    if isinstance(info, inspect.TupleType):
        builders = [find_builder(each, protocol, keeps_numbers) for each in arguments]
        return lambda text: tuple(
            build(item) for build, item in zip(builders, _split_array(text), strict=True)
        )
    if make := ARRAYS.get(type(info)):
        build = find_builder(arguments[0], protocol, keeps_numbers)
        return lambda text: make(map(build, _split_array(text)))
    return _RecordBuilder(type_, protocol, keeps_numbers).build


def _unwrap(type_: Any) -> Any:
    """Return the type that an annotation stands for, or None if it stands only for itself."""
    if get_origin(type_) is Annotated:
        return get_args(type_)[0]
    if isinstance(type_, TypeVar):  # in a generic class without arguments
        return type_.__bound__
    if hasattr(type_, '__value__'):  # `type X = …`
        return substitute(type_.__value__, type_)
    return getattr(type_, '__supertype__', None)  # `NewType`


def _union_builder(type_: Any, protocol: int, keeps_numbers: bool) -> Build:
    decode = msgspec.json.Decoder(type_).decode
    members = [
        (_info_of(each), find_builder(each, protocol, keeps_numbers))
        for each in get_args(type_)
        if each is not msgspec.UnsetType and (has_hooks(each) or has_floats(each))
    ]

    def build(text: Text) -> Any:
        parts = _split(text)
        for info, build_member in members:
            if _fits(info, parts):
                return build_member(text)
        return decode(text)  # the value is of a member without hooks

    return build


def _fits(info: Any, parts: Any) -> bool:
    """Return whether a result of `_split` belongs to this member of a union."""
    if isinstance(info, inspect.Metadata):  # the type has a title or a description
        return _fits(info.type, parts)
    if isinstance(info, inspect.UnionType):
        return any(_fits(each, parts) for each in info.types)
    tag = getattr(info, 'tag', None)
    if _is_array(info):
        return isinstance(parts, list) and (tag is None or [*map(_decode, parts[:1])] == [tag])
    if not isinstance(parts, dict) or not (
        isinstance(info, inspect.DictType) or hasattr(info, 'fields')
    ):
        return False
    return tag is None or _decode(parts.get(info.tag_field, b'null')) == tag


def _is_array(info: Any) -> bool:
    is_array = isinstance(info, (inspect.NamedTupleType, inspect.TupleType, *ARRAYS))
    return is_array or getattr(info, 'array_like', False)


class _RecordBuilder:
    """Restores the records of one class: a dataclass, attrs class, `Struct` or typed collection.

    What hooks change in stored fields depends on the protocol version:

    1. It counts.
    2. `__post_init__` gets copies, and all fields are put back. The hooks of an attrs class count,
       but they do not run if the class contains one with `__post_init__`.
    3. A field is put back if its JSON text has changed.
    """

    def __init__(self, type_: Any, protocol: int, keeps_numbers: bool) -> None:
        self._keeps_numbers = keeps_numbers
        self._type = type_
        self._protocol = protocol
        info: Any = _info_of(type_)
        self._info = info
        self._class = class_of(self._info)
        self._is_array = _is_array(self._info)
        self._names = {field.encode_name: field.name for field in self._info.fields}
        self._required = {field.name for field in self._info.fields if field.required}
        self._hooks = hooks_of(self._class)
        types = [*walk(self._info, set())]
        has_post_init = any(hasattr(class_of(each), '__post_init__') for each in types)
        if protocol == 2 and has_post_init and _is_attrs(self._class):
            self._hooks = []
        self._puts_back = bool(self._hooks) and protocol >= (3 if _is_attrs(self._class) else 2)
        self._has_sets = any(isinstance(each, SETS) for each in types)

    @cached_property
    def _builders(self) -> dict[str, Build]:  # not in `__init__`: a class can contain itself
        types = {name: annotation_of(self._type, name) for name in self._names.values()}
        for field in getattr(self._class, '__attrs_attrs__', ()):
            if types.get(field.name) is Any and field.type is not None:  # `attr.ib(type=…)`
                types[field.name] = substitute(field.type, self._type)
        return {
            name: find_builder(each, self._protocol, self._keeps_numbers)
            for name, each in types.items()
        }

    def build(self, text: Text) -> Any:
        """Return the record of a JSON text."""
        fields = self._read_fields(text)
        if not self._puts_back:
            return self._make(fields)
        if self._protocol == 2:
            record = self._make(copy_without_code(fields))
            for name, value in fields.items():
                set_field(record, name, value)
            return record
        undo: dict[str, list[Callable[[], object]]] = {}
        before = {}
        for name, value in fields.items():
            if type(value) not in CONSTANTS:  # a hook can change it in place
                _remember(value, undo.setdefault(name, []))
                before[name] = self._describe(value)
        record = self._make(fields)
        for name, value in fields.items():
            now = getattr(record, name, UNSET)
            if now is value and name not in before:
                continue
            # A value with the same JSON text stays, as with the decoder: a tuple for a list, say.
            if self._describe(now) != (before.get(name) or self._describe(value)):
                for step in undo.get(name, ()):
                    step()
                set_field(record, name, value)
        return record

    def _describe(self, value: Any) -> bytes:
        """Return a JSON text that does not depend on the order of sets; b'' if there is none."""
        try:
            text = _encode(value)
            if self._has_sets and type(value) not in CONSTANTS:
                return _encode(describe_state(value, _decode(text)))
        except (AttributeError, TypeError, ValueError, OverflowError):
            return b''
        return text

    def _read_fields(self, text: Text) -> dict[str, Any]:
        """Return the stored fields by name, in the stored order, which a `TypedDict` keeps."""
        info, names = self._info, self._names
        has_tag = getattr(info, 'tag', None) is not None
        if self._is_array:
            items = _split_array(text)[has_tag:]
            parts = dict(zip(names, items, strict=False))
            has_unknown = len(items) > len(names)
        else:
            parts = _split_object(text)
            if has_tag:
                parts.pop(info.tag_field, None)
            has_unknown = not parts.keys() <= names.keys()
        is_strict = isinstance(info, inspect.NamedTupleType)
        if has_unknown and getattr(info, 'forbid_unknown_fields', is_strict):
            raise ValueError(f'{self._class.__name__} does not have all of the stored fields')
        fields = {}
        for key, part in parts.items():
            if name := names.get(key):
                try:
                    fields[name] = self._builders[name](part)
                except msgspec.ValidationError as error:  # it knows only the path inside of `part`
                    raise ValueError(f'{self._class.__name__}.{name}: {error}') from error
        if missing := self._required - fields.keys():
            raise ValueError(f'{self._class.__name__} is missing required field `{min(missing)}`')
        return fields

    def _make(self, fields: dict[str, Any]) -> Any:
        """Make a record as the decoder does, but ignore the errors of hooks: they passed once."""
        cls = self._class
        if isinstance(self._info, inspect.TypedDictType):
            return fields
        if not isinstance(self._info, inspect.DataclassType):
            try:
                return cls(**fields)
            except Exception as error:
                raise ValueError(
                    f'{cls.__name__} rejects a stored value with {error!r}. msgspec always runs '
                    'the `__post_init__` of a Struct: move the check into the command, or make '
                    f'{cls.__name__} a dataclass'
                ) from error
        record, hooks = object.__new__(cls), self._hooks
        if hooks and hasattr(cls, '__attrs_pre_init__') and _is_attrs(cls):
            _run(hooks[0], record)
            hooks = hooks[1:]
        for name, value in fields.items():
            object.__setattr__(record, name, value)
        if len(fields) < len(self._names):
            for field in self._info.fields:
                if not hasattr(record, field.name):
                    default = default_of(field)
                    object.__setattr__(record, field.name, default.make() if default else UNSET)
        for hook in hooks:
            _run(hook, record)
        return record


def _run(hook: Callable[[Any], object], record: Any) -> None:
    with suppress(Exception):
        hook(record)


def _remember(value: Any, undo: list[Callable[[], object]]) -> None:
    """Add steps to `undo` that put back, in place, the present contents of a decoded value."""
    kind: Any = type(value)
    if kind in CONSTANTS or issubclass(kind, Enum):
        return
    items: Any = value
    if kind in (dict, set):
        undo += value.clear, partial(value.update, value.copy())
        items = value.values() if kind is dict else value
    elif kind in (list, bytearray):
        undo += value.clear, partial(value.extend, value.copy())
    elif not issubclass(kind, tuple | frozenset):
        # Only the fields: other attributes may form a cycle.
        own = attributes_of(value)
        fields = {name: own[name] for name in _field_names(kind) if name in own}
        undo += [partial(set_field, value, name, item) for name, item in fields.items()]
        items = fields.values()
    for item in items:
        _remember(item, undo)


@cache
def _field_names(kind: Any) -> tuple[str, ...]:
    if _is_attrs(kind):
        return tuple(field.name for field in kind.__attrs_attrs__)
    return (*getattr(kind, '__struct_fields__', ()), *getattr(kind, '__dataclass_fields__', ()))
