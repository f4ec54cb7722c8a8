"""Describes the commands and the state of a Python object as a schema; see `raft.schema`.

A schema (`shape`) is a JSON text with the types of the commands and of the state. Nodes compare
their schemas during an upgrade.

An unchanged application must always get the same text, in all releases and on all versions of
Python. So nothing here depends on names of classes, on the order of definitions, or on the `repr`
of types. Only the members of a union with tags have their names in it, to notice when they are
swapped; see `codec.unions`.
"""

import enum
from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import inspect

from consensual.objects.codec import forms
from consensual.objects.codec.annotations import find_form
from consensual.objects.codec.canonical import copy_default, describe_state, fill_in_defaults
from consensual.objects.codec.defaults import Default, default_of
from consensual.objects.codec.inspection import LIMITS, annotation_of, class_of
from consensual.objects.codec.records import Record as RecordForm
from consensual.objects.codec.unions import TAG, Tagged, Union
from consensual.objects.ready_parts import (
    protocol_of_command,
    protocol_of_field,
    protocol_of_parameter,
)
from consensual.raft.built_in import AT_LEASE_END
from consensual.raft.calls.waiting import CONDITIONAL
from consensual.raft.schema.downgrade import encode_sorted
from consensual.raft.schema.types import (
    ANY,
    OPTIONAL,
    REQUIRED,
    Addition,
    Command,
    Enum,
    Field,
    Record,
    Schema,
)

if TYPE_CHECKING:
    from consensual.objects.methods import Method

Attribute = tuple[str, Any, Default | None]
"""The name of an attribute, its annotation, and its default."""

STANDS_FOR = '_consensual_part'
"""The attribute by which the record type of a nested part names the class of that part."""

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
_ITEMS: dict[type, Any] = {
    list: inspect.ListType,
    set: inspect.SetType,
    frozenset: inspect.FrozenSetType,
    tuple: inspect.VarTupleType,
}


def describe(
    commands: Mapping[str, 'Method'],
    state: Mapping[str, Iterable[Attribute] | None],
    classes: Mapping[str, type] | None = None,
) -> str:
    """Return the schema of a replicated object.

    commands: by name.
    state: the attributes of each component by its prefix; None if the component writes its own
        snapshots. A component is the object itself (prefix ''), or an attribute with decorated
        methods (prefix 'name.').
    classes: those of the components, by prefix.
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
    for prefix, cls in (classes or {}).items():
        if (position := components[prefix]) is not None:
            description.classes[position] = cls
    additions = (it for it in _find_additions(commands, described, description) if it.protocol)
    return Schema(described, components, tuple(description.types), tuple(additions)).encode()


def _find_additions(
    methods: Mapping[str, 'Method'], commands: Mapping[str, Command], description: 'Description'
) -> Iterator[Addition]:
    """Yield each command and field with its protocol version, or 0; see `ready_parts`."""
    for name, command in commands.items():
        method = methods[name]
        suffix = CONDITIONAL if name.endswith(CONDITIONAL) else ''
        protocol = protocol_of_command(method.function, suffix)
        yield Addition(protocol, name)
        if method.at_lease_end:
            yield Addition(protocol, AT_LEASE_END + name)
        for parameter in method.parameters:
            protocol = protocol_of_parameter(method.function, parameter.name)
            yield Addition(protocol, parameter.name, command.parameters)
    for position, cls in description.classes.items():
        original = vars(cls).get(STANDS_FOR, cls)
        for field in description.types[position].fields:
            yield Addition(protocol_of_field(original, field.name), field.name, position)


class Description:
    """Describes types, and collects the records and enums that occur in them, each once.

    types: the descriptions of these records and enums. Other types refer to them by position.
    classes: the class of each record, by position.
    """

    def __init__(self) -> None:
        self.types: list[Any] = []
        self.classes: dict[int, type] = {}
        self._positions: dict[Any, int] = {}

    def describe(self, annotation: Any) -> Any:
        """Return the description of a type."""
        return self._describe(find_form(annotation))

    def describe_attributes(self, attributes: Iterable[Attribute]) -> int:
        """Add a record with these attributes. Return its position."""
        position = self._add(object(), None)
        self.types[position] = Record(
            tuple(
                Field(name, self.describe(annotation), _text_of(default, find_form(annotation)))
                for name, annotation, default in sorted(attributes, key=itemgetter(0))
            )
        )
        return position

    def _add(self, key: Any, type_: Any) -> int:
        self._positions[key] = len(self.types)
        self.types.append(type_)
        return self._positions[key]

    def _add_enum(self, enum: Enum) -> int:
        return self._positions[enum] if enum in self._positions else self._add(enum, enum)

    def _describe(self, info: Any) -> Any:
        """Return the description of a form, or of a type of `msgspec.inspect`."""
        members = _members_of(info)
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
                types.append(self._add_enum(Enum(tuple((str(it), it) for it in values), 'literal')))
        types = [*dict.fromkeys(types)]
        return types[0] if len(types) == 1 else ('union', *types)

    def _describe_member(self, info: Any) -> Any:
        match info:
            case Tagged() | RecordForm():
                return self._describe_form(info)
            case forms.Pairs():
                pairs = 'list', ('tuple', self._describe(info.key), self._describe(info.item))
                type_: Any = 'limited', pairs, 'as=dict'
            case forms.Converted():
                stored = self._describe(info.stored)
                # Another conversion, or none, would read the same text as another value. Records
                # are compared by their fields, as they are whatever their classes are.
                is_record = isinstance(_innermost(info), RecordForm)
                return stored if is_record else ('limited', stored, f'as={info.conversion.name}')
            case inspect.DictType():
                type_ = 'dict', self._describe(info.key_type), self._describe(info.value_type)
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

    def _describe_form(self, member: Tagged | RecordForm) -> int:
        """Add a record that is not native, or a member of a union with its tag."""
        tagged, form = (member, member.record) if isinstance(member, Tagged) else (None, member)
        key = (
            form and form.annotation,
            tagged and (tagged.form.annotation, *tagged.rivals, tagged.tag),
        )
        if form is not None and key in self._positions:
            return self._positions[key]
        position = self._add(key, None)  # now, because the class can contain itself
        if form is None:
            fields = [Field('value', self._describe(tagged and tagged.form))]
        else:
            self.classes[position] = form.cls
            items = form.fields.items() if form.is_array else sorted(form.fields.items())
            fields = [
                Field(name, self._describe(it.type), _text_of_field(it, it.type))
                for name, it in items
            ]
        if tagged is not None:
            fields.insert(0, Field(TAG, self._add_enum(Enum(tuple(sorted(tagged.rivals))))))
        self.types[position] = Record(
            tuple(fields),
            form is not None and form.is_array,
            (TAG, tagged.tag) if tagged else getattr(form, 'tag', None),
        )
        return position

    def _describe_class(self, info: Any) -> int:
        if info.cls in self._positions:
            return self._positions[info.cls]
        if isinstance(info, inspect.EnumType):
            return self._add(info.cls, _describe_enum(info.cls))
        position = self._add(info.cls, None)  # now, because the class can contain itself
        is_array = isinstance(info, inspect.NamedTupleType) or getattr(info, 'array_like', False)
        cls = self.classes[position] = class_of(info)
        self.types[position] = Record(
            tuple(
                Field(
                    field.encode_name,
                    self._describe(field.type),
                    _text_of_field(field, annotation_of(cls, field.name)),
                )
                for field in (
                    info.fields if is_array else sorted(info.fields, key=attrgetter('encode_name'))
                )
            ),
            is_array,
            (info.tag_field, info.tag) if getattr(info, 'tag', None) is not None else None,
        )
        return position


def _members_of(info: Any) -> list[Any]:
    """Return the members of a union, or the type alone.

    Each is a type of `msgspec.inspect`, whose parts can be forms, unless msgspec has no such type.
    """
    match info:
        case forms.Form() if info.is_native:
            return _members_of(inspect.type_info(info.annotation))
        case Union():
            members = [info.tagged.get(each, each) for each in info.members]
            return [it for each in members for it in _members_of(each)]
        case inspect.UnionType():
            return [it for each in info.types for it in _members_of(each)]
        case inspect.Metadata():
            return _members_of(info.type)
        case forms.Leaf():
            return _members_of(info.info)
        case forms.Json() | inspect.CustomType():  # the latter is `object`
            return [inspect.AnyType()]
    return [_as_info(info)]


def _as_info(form: Any) -> Any:
    lengths: Any = {name: getattr(form, name, None) for name in ('min_length', 'max_length')}
    parts: Any = form.parts if isinstance(form, forms.Form) else ()
    match form:
        case forms.Items():
            return _ITEMS[form.cls](*parts, **lengths)
        case forms.Mapping():
            return inspect.DictType(parts[0], parts[1], **lengths)
        case forms.Tuple():
            return inspect.TupleType(tuple(parts))
    return form


def _innermost(form: forms.Form) -> forms.Form:
    return _innermost(form.stored) if isinstance(form, forms.Converted) else form


def _order(info: Any) -> str:
    """Return a sort key that differs between the members of a union, but not between processes."""
    if isinstance(info, Tagged):
        return f'tagged {info.tag}'
    if isinstance(info, forms.Form):
        return f'form {sorted(info.kinds or ())} {getattr(info, "tag", None)}'
    if isinstance(info, inspect.EnumType):
        return type(next(iter(info.cls)).value).__name__
    return _NAMES.get(type(info)) or f'record {getattr(info, "tag", None)!r}'


def _describe_enum(type_: Any) -> Enum:
    members = tuple(sorted((name, member.value) for name, member in type_.__members__.items()))
    if issubclass(type_, enum.Flag):
        return Enum(members, 'flag')
    is_open = type_._missing_.__func__ is not enum.Enum._missing_.__func__  # type: ignore[attr-defined]
    return Enum(members, 'open' if is_open else 'enum')


def _text_of_field(field: Any, annotation: Any) -> str:
    return REQUIRED if field.required else _text_of(default_of(field), annotation, OPTIONAL)


def _text_of(default: Default | None, annotation: Any, otherwise: str = REQUIRED) -> str:
    """Return a default as JSON text; `ANY` if it may vary, and `otherwise` if there is none.

    annotation: or its form.
    """
    if default is None:
        return otherwise
    if not default.is_constant:
        return ANY
    try:
        if isinstance(annotation, forms.Form):
            if not annotation.is_native:
                return encode_sorted(annotation.write(default.make(), forms.Rules())).decode()
            annotation = annotation.annotation
        value = copy_default(default.make(), annotation)
        fill_in_defaults(value)
        state = msgspec.json.decode(msgspec.json.encode(value))
        return encode_sorted(describe_state(value, state)).decode()
    except Exception:  # noqa: BLE001 - the user's factory failed, or JSON cannot hold the value
        return ANY
