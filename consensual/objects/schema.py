"""Describes the commands and the state of a Python object as a schema; see `raft.schema`.

A schema (`shape`) is a JSON text with the types of the commands and of the state. Nodes compare
their schemas during an upgrade.

An unchanged application must always get the same text, in all releases and on all versions of
Python. So nothing here depends on names of classes, on the order of definitions, or on the `repr`
of types.
"""

import enum
from collections.abc import Iterable, Mapping
from operator import attrgetter, itemgetter
from typing import Any

import msgspec
from msgspec import inspect

from consensual.objects.codec.canonical import copy_default, describe_state, fill_in_defaults
from consensual.objects.codec.defaults import Default, default_of
from consensual.objects.codec.inspection import LIMITS, annotation_of, class_of
from consensual.objects.methods import Method
from consensual.raft.schema.downgrade import encode_sorted
from consensual.raft.schema.types import (
    ANY,
    OPTIONAL,
    REQUIRED,
    Command,
    Enum,
    Field,
    Record,
    Schema,
)

Attribute = tuple[str, Any, Default | None]
"""The name of an attribute, its annotation, and its default."""

_SCALARS: dict[type, str] = {
    inspect.AnyType: 'any',
    inspect.NoneType: 'null',
    inspect.BoolType: 'bool',
    inspect.IntType: 'int',
    inspect.FloatType: 'float',
    inspect.DecimalType: 'decimal',
    inspect.StrType: 'str',
    inspect.BytesType: 'bytes',
    inspect.ByteArrayType: 'bytearray',
    inspect.MemoryViewType: 'memoryview',
    inspect.UUIDType: 'uuid',
    inspect.DateTimeType: 'datetime',
    inspect.DateType: 'date',
    inspect.TimeType: 'time',
    inspect.TimeDeltaType: 'timedelta',
    inspect.RawType: 'raw',
}
_CONTAINERS: dict[type, str] = {
    inspect.ListType: 'list',
    inspect.SetType: 'set',
    inspect.FrozenSetType: 'frozenset',
    inspect.VarTupleType: 'items',
    inspect.TupleType: 'tuple',
    inspect.DictType: 'dict',
}
_NAMES = _SCALARS | _CONTAINERS


def describe(
    commands: Mapping[str, Method],
    state: Mapping[str, Iterable[Attribute] | None],
) -> str:
    """Return the schema of a replicated object.

    commands: by name.
    state: the attributes of each component by its prefix; None if the component writes its own
        snapshots. A component is the object itself (prefix ''), or an attribute with decorated
        methods (prefix 'name.').
    """
    description = Description()
    described = {
        name: Command(
            description.describe(method.packer.type), description.describe(method.result.type)
        )
        for name, method in sorted(commands.items())
    }
    components = {
        prefix: None if attributes is None else description.describe_attributes(attributes)
        for prefix, attributes in sorted(state.items())
    }
    return Schema(described, components, tuple(description.types)).encode()


class Description:
    """Describes types, and collects the records and enums that occur in them, each once.

    types: the descriptions of these records and enums. Other types refer to them by position.
    """

    def __init__(self) -> None:
        self.types: list[Any] = []
        self._positions: dict[Any, int] = {}

    def describe(self, annotation: Any) -> Any:
        """Return the description of a type."""
        return self._describe(inspect.type_info(annotation))

    def describe_attributes(self, attributes: Iterable[Attribute]) -> int:
        """Add a record with these attributes. Return its position."""
        position = self._add(object(), None)
        self.types[position] = Record(
            tuple(
                Field(name, self.describe(annotation), _text_of(default, annotation))
                for name, annotation, default in sorted(attributes, key=itemgetter(0))
            )
        )
        return position

    def _add(self, key: Any, type_: Any) -> int:
        self._positions[key] = len(self.types)
        self.types.append(type_)
        return self._positions[key]

    def _describe(self, info: Any) -> Any:
        info = _unwrap(info)
        members = [*map(_unwrap, info.types)] if isinstance(info, inspect.UnionType) else [info]
        # `Optional[Literal['a']]` is the same as `Literal['a', None]`.
        literals = {
            value
            for each in members
            if isinstance(each, inspect.LiteralType)
            for value in each.values
        }
        if None in literals:
            members.append(inspect.NoneType())
        # The order can depend on the rest of the application, because `typing` caches equal unions.
        others = [each for each in members if not isinstance(each, inspect.LiteralType)]
        types = [self._describe_member(each) for each in sorted(others, key=_order)]
        for kind in int, str:
            values = sorted(value for value in literals if type(value) is kind)
            if values and kind.__name__ not in types:
                enum = Enum(tuple((str(value), value) for value in values), 'literal')
                is_known = enum in self._positions
                types.append(self._positions[enum] if is_known else self._add(enum, enum))
        types = [*dict.fromkeys(types)]
        return types[0] if len(types) == 1 else ('union', *types)

    def _describe_member(self, info: Any) -> Any:
        match info:
            case inspect.DictType():
                type_: Any = 'dict', self._describe(info.key_type), self._describe(info.value_type)
            case inspect.TupleType():
                type_ = 'tuple', *map(self._describe, info.item_types)
            case _ if type(info) in _CONTAINERS:
                type_ = _CONTAINERS[type(info)], self._describe(info.item_type)
            case _ if type(info) in _SCALARS:
                type_ = _SCALARS[type(info)]
            case _:
                return self._describe_class(info)
        limits = {name: getattr(info, name, None) for name in LIMITS}
        text = ' '.join(f'{name}={limit!r}' for name, limit in limits.items() if limit is not None)
        return ('limited', type_, text) if text else type_

    def _describe_class(self, info: Any) -> int:
        if info.cls in self._positions:
            return self._positions[info.cls]
        if isinstance(info, inspect.EnumType):
            return self._add(info.cls, _describe_enum(info.cls))
        position = self._add(info.cls, None)  # now, because the class can contain itself
        is_array = isinstance(info, inspect.NamedTupleType) or getattr(info, 'array_like', False)
        cls = class_of(info)
        self.types[position] = Record(
            tuple(
                Field(
                    field.encode_name,
                    self._describe(field.type),
                    REQUIRED
                    if field.required
                    else _text_of(
                        default_of(field), annotation_of(cls, field.name), otherwise=OPTIONAL
                    ),
                )
                for field in (
                    info.fields if is_array else sorted(info.fields, key=attrgetter('encode_name'))
                )
            ),
            is_array,
            (info.tag_field, info.tag) if getattr(info, 'tag', None) is not None else None,
        )
        return position


def _unwrap(info: Any) -> Any:
    info = info.type if isinstance(info, inspect.Metadata) else info
    return inspect.AnyType() if class_of(info) is object else info


def _order(info: Any) -> str:
    """Return a sort key that differs between the members of a union, but not between processes."""
    if isinstance(info, inspect.EnumType):
        return type(next(iter(info.cls)).value).__name__
    return _NAMES.get(type(info)) or f'record {getattr(info, "tag", None)!r}'


def _describe_enum(type_: Any) -> Enum:
    members = tuple(sorted((name, member.value) for name, member in type_.__members__.items()))
    if issubclass(type_, enum.Flag):
        return Enum(members, 'flag')
    is_open = type_._missing_.__func__ is not enum.Enum._missing_.__func__  # type: ignore[attr-defined]
    return Enum(members, 'open' if is_open else 'enum')


def _text_of(default: Default | None, annotation: Any, otherwise: str = REQUIRED) -> str:
    """Return a default as JSON text; `ANY` if it may vary, and `otherwise` if there is none."""
    if default is None:
        return otherwise
    if not default.is_constant:
        return ANY
    try:
        value = copy_default(default.make(), annotation)
        fill_in_defaults(value)
        state = msgspec.json.decode(msgspec.json.encode(value))
        return encode_sorted(describe_state(value, state)).decode()
    except Exception:  # noqa: BLE001 - the user's factory failed, or JSON cannot hold the value
        return ANY
