"""The building blocks of a schema, which describes the user's commands and state.

See `compatibility` for how schemas are compared. The names of classes are not in a schema, so
classes can be renamed, moved and split. A type is written as one of these JSON values:

    "int"                        a scalar
    3                            the record or enum with that number in `Schema.types`
    ["list", "int"]              a container, with the types of its items
    ["dict", "str", 3]
    ["union", "int", "null"]
    ["limited", "int", "ge=0"]   a type whose values are limited
    ["limited", "str", "as=Path"]  a type that is stored as another one

`decode` turns the arrays into tuples. So in the code, a type is a str, an int or a tuple.
"""

from collections import Counter
from collections.abc import Collection
from functools import lru_cache
from typing import Any

import msgspec
from msgspec import Struct

REQUIRED = ''
"""A value of `Field.default`: the field has no default, and every record must have the field."""

OPTIONAL = '-'
"""A value of `Field.default`: the field has no default, but a record can lack the field."""

ANY = '?'
"""A value of `Field.default`: there is a default, but it may differ by version, node or call.

That does no harm to a field that a record has had from the start: the node that sends a command
fills in the default, so all entries in the log have the field."""

ENUM_LITERAL = 'as=members'
"""The limit of a `Literal` whose values stand for members of enums."""

MARKS = '$as'
"""The key under which a stored record has the marks of its fields; see `objects.codec.fields`."""

Names = tuple[tuple[int, str], ...]
"""The names of some classes, each after its position in `Schema.types`. They are never sent."""


class Field(Struct, frozen=True, array_like=True):
    """A field of a record, a parameter of a command, or an attribute of the state.

    default: as JSON text, or one of the constants above.
    """

    name: str
    type: Any
    default: str = REQUIRED

    @property
    def has_constant_default(self) -> bool:
        """Whether the default is known, and must never change."""
        return self.default not in (REQUIRED, OPTIONAL, ANY)


class Record(Struct, frozen=True, array_like=True, tag='record'):
    """A type with fields.

    is_array: in JSON, it is an array of the values, in the order of the fields.
    tag: the name and value of a further field, by which a union recognises the record.
    """

    fields: tuple[Field, ...]
    is_array: bool = False
    tag: tuple[str, str | int] | None = None


class Enum(Struct, frozen=True, array_like=True, tag='enum'):
    """A type with a fixed set of values, all of them str or all int.

    members: pairs of name and value. In a `Literal`, the names are the values as text.
    kind: 'enum'; 'flag' if values can be combined; 'open' if a method of the class accepts other
        values, too; or 'literal'.
    """

    members: tuple[tuple[str, str | int], ...]
    kind: str = 'enum'

    def has(self, value: str | int) -> bool:
        """Return whether this type accepts a value that another version's type has accepted."""
        if self.kind == 'flag':
            known = 0
            for _, flag in self.members:
                known |= int(flag)
            return int(value) & ~known == 0
        return self.kind == 'open' or any(str(each) == str(value) for _, each in self.members)


class Command(Struct, frozen=True, array_like=True):
    """The types of a command's parameters (a record) and of its result; None if unknown."""

    parameters: Any = None
    result: Any = None


class Addition(Struct, frozen=True, array_like=True):
    """A command or field that a release has added, and that waits for its protocol version.

    record: the position of the field's record in `Schema.types`; None for a command.
    """

    protocol: int
    name: str
    record: int | None = None


class Schema(Struct, frozen=True, omit_defaults=True):
    """A decoded schema.

    commands: by name.
    state: for each component (a Python object) of the state, the record of its attributes; None if
        the component writes its own snapshots. The key is the prefix of the component's commands,
        such as 'bank.', or '' if the component is the whole state.
    types: the records and enums. Other types refer to them by position.
    additions: only in the schema of a node's own code, and never in an active one.
    settings: likewise. The fields whose default may change, by record and name. Nodes then take
        the default from the active schema.
    """

    commands: dict[str, Command]
    state: dict[str, Any] = {}
    types: tuple[Record | Enum, ...] = ()
    additions: tuple[Addition, ...] = ()
    settings: tuple[tuple[int, str], ...] = ()

    def encode(self) -> str:
        """Return the JSON text. The caller has sorted the commands and the state's components."""
        return msgspec.json.encode(self).decode()

    def types_without(
        self, fields: Collection[tuple[int | None, str]]
    ) -> tuple[Record | Enum, ...]:
        """Return `types` without some fields, each given by its record's position and its name."""
        types = [*self.types]
        for position, type_ in enumerate(self.types):
            if isinstance(type_, Record):
                kept = tuple(each for each in type_.fields if (position, each.name) not in fields)
                types[position] = Record(kept, type_.is_array, type_.tag)
        return tuple(types)

    def types_in(self, type_: Any) -> dict[str, Any]:
        """Return the types of a record's fields, by name; {} for another type, or for None."""
        record = self.types[type_] if isinstance(type_, int) else None
        return {it.name: it.type for it in record.fields} if isinstance(record, Record) else {}

    def type_at(self, path: str) -> Any:
        """Return the type of an attribute, such as 'shop.mails.jobs'; None if there is none."""
        first = path.partition('.')[0] + '.'
        prefix = first if first in self.state else ''
        type_ = self.state.get(prefix)
        for name in path.removeprefix(prefix).split('.'):
            type_ = self.types_in(type_).get(name)
        return type_

    def count_fields(self, path: str) -> Counter[str]:
        """Return how many of the record types within an attribute have a field of each name."""
        names = Counter[str]()
        pending = [self.type_at(path)]
        seen = set()
        while pending:
            type_ = pending.pop()
            if isinstance(type_, tuple):
                pending += [item for item, _ in pairs_of(type_, type_)]
            elif isinstance(type_, int) and type_ not in seen:
                seen.add(type_)
                names.update(self.types_in(type_).keys())
                pending += self.types_in(type_).values()
        return names

    def key_of(self, type_: Any) -> str:
        """Return the key of a type: unique among a union's members, and equal in all versions."""
        if isinstance(type_, str):
            return type_
        if isinstance(type_, tuple):
            return self.key_of(type_[1]) if type_[0] == 'limited' else type_[0]
        definition = self.types[type_]
        if isinstance(definition, Record):
            return f'{"array" if definition.is_array else "record"} {definition.tag}'
        return 'enum of int' if isinstance(definition.members[0][1], int) else 'enum of str'


@lru_cache(maxsize=64)
def decode(text: str) -> Schema:
    """Decode the JSON text of a schema. The text '' stands for an empty schema."""
    if not text:
        return Schema({})
    schema = msgspec.json.decode(text, type=Schema)
    commands = {
        name: Command(_freeze(command.parameters), _freeze(command.result))
        for name, command in schema.commands.items()
    }
    types = tuple(
        Record(
            tuple(Field(field.name, _freeze(field.type), field.default) for field in type_.fields),
            type_.is_array,
            type_.tag,
        )
        if isinstance(type_, Record)
        else type_
        for type_ in schema.types
    )
    return Schema(commands, schema.state, types, schema.additions, schema.settings)


def _freeze(type_: Any) -> Any:
    return tuple(map(_freeze, type_)) if isinstance(type_, list) else type_


def members(type_: Any) -> list[Any]:
    """Return the members of a union. Any other type is its own only member."""
    return [*type_[1:]] if isinstance(type_, tuple) and type_[0] == 'union' else [type_]


def pairs_of(new: Any, old: Any) -> list[tuple[Any, Any]]:
    """Return (new, old) for each item type of two containers of the same kind."""
    return [(new[1], old[1])] if old[0] == 'limited' else [*zip(new[1:], old[1:], strict=True)]
