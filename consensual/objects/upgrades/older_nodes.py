"""Fits the arguments of a client to a node whose version lacks some of their fields.

A client sends all defaults, because its own may differ from those of a node. An older node refuses
a field that it does not know, and names it. The client then leaves out that field, and no other.
That keeps the meaning of the call: a field that an upgrade adds has a constant default.

Released nodes name the field only in the text of their error. So these texts are a part of the
protocol of clients.
"""

import re
from collections.abc import Collection, Iterator
from typing import Any

from msgspec import json
from msgspec.structs import replace

from consensual._handles.methods import FieldKey
from consensual.objects.codec.arguments import EXACT, Arguments, split_flag
from consensual.objects.codec.rules import CURRENT, LEGACY
from consensual.objects.upgrades.schema import Description
from consensual.raft.errors import NotInUse
from consensual.raft.schema.downgrade import Downgrader, Unused
from consensual.raft.schema.types import MARKS, Record, Schema

_UNKNOWN_FIELD = (
    re.compile(r'unknown field `(?P<name>[^`]+)`'),
    re.compile(r'the field (?:.*\.)?(?P<name>[^.]+) is stored, but missing'),
)
_LONG_ARRAY = re.compile(r'Expected `array` of length (?:[0-9]+ to )?(?P<length>[0-9]+)')
_PLACE = re.compile(r'arguments of [\w.]+: ([^ ]+): |at `\$(.*)`|field (\S+)\.')

_FLAG: FieldKey = -1, EXACT
"""What a node before protocol version 4 lacks. All marks go with it; see `codec.arguments`."""


class ArgumentFields:
    """The fields in the arguments of one method, at any depth."""

    def __init__(self, packer: Arguments) -> None:
        description = Description()
        self._packer = packer
        self._type = description.describe(packer.type)
        self._schema = Schema({}, types=tuple(description.types))
        self._downgraders: dict[frozenset[FieldKey], Downgrader] = {}

    def leave_out(self, text: str, fields: Collection[FieldKey]) -> str:
        """Return the arguments without these fields.

        Raises `NotInUse` with the place of a field that does not have its default, and `ValueError`
        if the text does not fit to the method.
        """
        rules = CURRENT
        if _FLAG in fields:
            text, rules = self._without_marks(text), LEGACY
            if len(fields) == 1:
                return text
        complete = json.decode(self._packer.describe(self._packer.restore(text, rules), rules))
        downgrader = self._downgrader(frozenset(fields) - {_FLAG})
        try:
            fitted = downgrader.narrow(complete, self._type, self._type)
        except Unused as error:
            raise NotInUse(f'the parameter {".".join(error.path)!r}') from None
        return json.encode(fitted).decode()

    def _without_marks(self, text: str) -> str:
        try:
            return self._packer.without_marks(text)
        except ValueError as error:
            raise NotInUse(f'a way to store this value ({error})') from None

    def _downgrader(self, fields: frozenset[FieldKey]) -> Downgrader:
        if fields not in self._downgraders:
            unknown = {each for field in fields for each in self._with_followers(field)}
            older = replace(self._schema, types=self._schema.types_without(unknown))
            self._downgraders[fields] = Downgrader(self._schema, older, is_strict=True)
        return self._downgraders[fields]

    def _with_followers(self, field: FieldKey) -> list[FieldKey]:
        """Return the field, and in an array those after it, which were added no earlier."""
        position, name = field
        record = self._records_in(position)[position]
        names = [each.name for each in record.fields] if record.is_array else [name]
        return [(position, each) for each in names[names.index(name) :]]

    def find_unknown(self, text: str, refusal: str) -> FieldKey | None:
        """Return the field for which a node has refused these arguments; None if there is none."""
        if split_flag(text)[1] and _names_in(refusal) & {EXACT, MARKS}:
            return _FLAG
        named = [key for key in self._find_named(refusal) if self._occurs(key, text)]
        if len(named) > 1:
            records = self._records_at(refusal)
            named = [key for key in named if key[0] in records]
        return named[0] if len(named) == 1 else None

    def _find_named(self, refusal: str) -> Iterator[FieldKey]:
        names = _names_in(refusal)
        array = _LONG_ARRAY.search(refusal)
        for position, record in enumerate(self._schema.types):
            if not isinstance(record, Record):
                continue
            for count, field in enumerate(record.fields):
                is_first_unknown = array is not None and count == int(array['length'])
                if is_first_unknown if record.is_array else field.name in names:
                    yield position, field.name

    def _occurs(self, field: FieldKey, text: str) -> bool:
        try:
            return self.leave_out(text, [field]) != self.leave_out(text, [])
        except NotInUse:
            return True

    def _records_at(self, refusal: str) -> dict[int, Record]:
        """Return the records at the place that an error names. It can have keys of dicts, too."""
        place = ' '.join(part for parts in _PLACE.findall(refusal) for part in parts)
        records = self._records_in(self._type)
        for step in re.findall(r'[\w$]+', place.replace('model__set', '$set')):
            types = [it.type for each in records.values() for it in each.fields if it.name == step]
            records = self._records_in(tuple(types)) or records
        return records

    def _records_in(self, type_: Any) -> dict[int, Record]:
        """Return the outermost records in a type, by position."""
        if isinstance(type_, tuple):
            return {key: it for each in type_ for key, it in self._records_in(each).items()}
        if isinstance(type_, int) and isinstance(record := self._schema.types[type_], Record):
            return {type_: record}
        return {}


def _names_in(refusal: str) -> set[str]:
    return {found['name'] for each in _UNKNOWN_FIELD if (found := each.search(refusal))}
