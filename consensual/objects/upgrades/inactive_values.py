"""Searches an attribute for the values that an activation would erase.

A caller may be waiting for the search, and the attribute may hold a million records. So nothing is
encoded. The search follows only the types that lead to a new field, and handles all values of one
type together, in loops that run in C. It never changes the state.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from copy import deepcopy
from enum import Enum
from functools import partial
from inspect import signature
from itertools import chain, compress, islice, repeat
from operator import attrgetter, is_, itemgetter, ne
from typing import Any

from msgspec import UNSET

from consensual._parts import is_model
from consensual.objects.codec.containers import Collection, Mapping, Pairs, Tuple
from consensual.objects.codec.converted import Converted
from consensual.objects.codec.forms import Form, encode
from consensual.objects.codec.inspection import attributes_of
from consensual.objects.codec.records import DictRecord, Record, find_record_class
from consensual.objects.codec.rules import Rules, rules_of
from consensual.objects.codec.unions import Tagged, Union
from consensual.objects.codec.validation import run_validators
from consensual.objects.parts import ReplicatedPart
from consensual.objects.upgrades.ready_parts import protocol_of_field
from consensual.raft.interfaces import InactiveWrite
from consensual.raft.schema import types
from consensual.raft.schema.tags import TAG

Read = Callable[[list[Any]], Iterable[Any]]
"""Takes many values, and returns something from within each of them."""

MAX_REBUILDS = 100
"""How many records one search rebuilds, to find out whether their class fills a field."""


class _NewField:
    """An inactive attribute, or an inactive field of a record.

    blanks: the default, in each form in which a record can hold it.
    rebuild: returns a record as its class would make it from only the active fields.
    cost: the bytes that the last search has encoded.
    """

    def __init__(
        self,
        form: Form,
        rules: Rules,
        read: Read,
        blanks: list[Any],
        rebuild: Callable[[Any], Any] | None = None,
    ) -> None:
        self.cost = 0
        self._form = form
        self._rules = rules
        self._read = read
        self._blanks = blanks
        self._blank_texts = set(map(self._encode, blanks))
        leaves = list(_find_leaves(blanks[0]))
        self._split = attrgetter(*leaves) if leaves else None
        self._rebuild = rebuild
        # The records with another value, and its text, by id. The reference keeps the id unique.
        self._written: dict[int, tuple[Any, bytes]] = {}
        # Once the class is seen to fill the field: all records at the last search, and the values.
        self._filled: tuple[list[Any], list[Any]] | None = None

    def has_new_value(self, records: list[Any]) -> bool:
        """Return whether a command has put a value here since the last call."""
        if self._filled is not None:
            return self._was_assigned(records, *self._filled)
        suspects = records
        for blank in self._blanks:
            suspects = list(compress(suspects, _differ(self._read(suspects), blank, self._split)))
        if not suspects and not self._written:
            return False
        before = self._written
        unseen = islice((it for it in suspects if id(it) not in before), MAX_REBUILDS)
        if self._rebuild and any(self._find_filling(it) not in self._blank_texts for it in unseen):
            self.cost = 0
            return self._was_assigned(records, [], [])
        texts = list(map(self._encode, self._read(suspects)))
        self.cost = sum(map(len, texts))
        self._written = {id(it): (it, text) for it, text in zip(suspects, texts, strict=True)}
        return any(
            text not in self._blank_texts and (key not in before or before[key][1] != text)
            for key, (_, text) in self._written.items()
        )

    def _was_assigned(self, records: list[Any], earlier: list[Any], before: list[Any]) -> bool:
        """Return whether a field that its class fills has changed in a known record.

        Any other value may be the class's own, made before a command edited the active fields.
        """
        values = list(self._read(records))
        self._filled = records, values
        by_id = dict(zip(map(id, earlier), before, strict=True))
        is_changed = map(ne, values, map(by_id.get, map(id, records), values))
        changed = islice(compress(zip(records, values, strict=True), is_changed), MAX_REBUILDS)
        return any(self._find_filling(it) not in (None, self._encode(new)) for it, new in changed)

    def _find_filling(self, record: Any) -> bytes | None:
        """Return what the record's class puts into this field; None if the user's code fails."""
        with suppress(Exception):
            return self._encode(*self._read([self._rebuild and self._rebuild(record)]))
        return None

    def _encode(self, value: object) -> bytes:
        try:
            return encode(self._form.write(value, self._rules))
        except Exception:  # noqa: BLE001 - a default need not match its annotation
            return ascii(value).encode()


class _Place:
    """The values of one type in an attribute.

    inner: the places that lead on to a new field, each with the function that finds its values.
    """

    def __init__(self, select: Callable[..., list[Any]], *, is_recursive: bool = False) -> None:
        self.select = select
        self.is_recursive = is_recursive
        self.inner: list[tuple[Read, _Place]] = []
        self.fields: dict[str, _NewField] = {}


class AttributeSearch:
    """Finds the writes to an inactive attribute, or to the inactive fields in an active one.

    is_needed: False if nothing in the attribute is inactive.
    cost: how many values the last search has visited, plus the bytes that it has encoded.
    """

    def __init__(
        self, part: ReplicatedPart, name: str, form: Form, active: types.Schema, protocol: int
    ) -> None:
        self.cost = 0
        self._part = part
        self._path = part.prefix + name
        self._active = active
        self._protocol = protocol
        self._rules = rules_of(protocol)
        self._places: dict[object, _Place] = {}
        self._root = self._places[None] = _Place(list)
        read = partial(_read_field, object, name)
        if (old := active.type_at(self._path)) is None:
            blanks = deepcopy(list(read([part.instance])))
            self._root.fields[''] = _NewField(form, self._rules, read, blanks)
        else:
            self._root.inner.append((read, self._find_place(form, old)))
        places = set(self._places.values())
        needed = {it for it in places if it.fields}
        while holders := {it for it in places - needed if any(to in needed for _, to in it.inner)}:
            needed |= holders
        for place in needed:
            place.inner = [(read, inner) for read, inner in place.inner if inner in needed]
        self.is_needed = bool(needed)

    def find_write(self) -> InactiveWrite | None:
        """Return a write, without its command, if there has been one since the last call."""
        if (attribute := self._root.fields.get('')) is not None:
            is_written = attribute.has_new_value([self._part.instance])
            self.cost = attribute.cost
            return InactiveWrite(self._path, '', 0) if is_written else None
        found: dict[_Place, list[Any]] = {it: [] for it in self._places.values() if it.fields}
        seen: set[tuple[_Place, int]] = set()
        pending = [(self._root, [self._part.instance])]
        self.cost = 0
        while pending:
            place, values = pending.pop()
            self.cost += len(values)
            values = place.select(values)
            if place.is_recursive:  # a faulty command may have made a cycle
                values = list({id(it): it for it in values if (place, id(it)) not in seen}.values())
                seen.update(zip(repeat(place), map(id, values)))
            if place.fields:
                found[place] += values
            if values:
                pending += [(inner, list(read(values))) for read, inner in place.inner]
        write = None
        for place, records in found.items():
            for name, field in place.fields.items():
                if field.has_new_value(records):
                    namesakes = self._active.count_fields(self._path)[name]
                    write = InactiveWrite(self._path, name, namesakes)
                self.cost += field.cost
        return write

    def _find_place(self, form: Form, old: Any, outer: Converted | None = None) -> _Place:
        """old: the type in the active schema. outer: the class that is stored as `form`, if any."""
        if (form, old, outer) in self._places:
            return self._places[form, old, outer]
        # A model has the attributes of its stored record, so it need not be dumped.
        select = partial(_select, outer if outer and outer.is_model else form)
        place = self._places[form, old, outer] = _Place(select, is_recursive=form.is_recursive)
        match form:
            case Union():
                for member in form.members:
                    inner = self._find_place(member, self._untag(old, form.tagged.get(member)))
                    place.inner.append((iter, inner))
            case Converted():
                read: Any = iter if form.is_model else partial(map, form.dump)
                place.inner.append((read, self._find_place(form.stored, old, form)))
            case Record():
                self._add_fields(place, form, old, outer)
            case Collection() | Tuple():
                self._add_items(place, form, old)
        return place

    def _untag(self, old: Any, tagged: Tagged | None) -> Any:
        """Return the member of an old union that has this tag; otherwise `old`."""
        for position, record in self._records_in(old):
            if tagged is not None and record.tag == (TAG, tagged.tag):
                return position if tagged.record else record.fields[-1].type
        return old

    def _records_in(self, old: Any) -> list[tuple[int, types.Record]]:
        found = [(it, self._active.types[it]) for it in _alternatives(old) if isinstance(it, int)]
        return [(position, it) for position, it in found if isinstance(it, types.Record)]

    def _add_items(self, place: _Place, form: Form, old: Any) -> None:
        is_mapping = isinstance(form, Mapping)
        reads: list[Read] = [chain.from_iterable, partial(_read_items, dict.values)]
        if isinstance(form, Tuple):
            slices = (slice(index, index + 1) for index in range(len(form.parts)))
            reads = [partial(_read_items, itemgetter(it)) for it in slices]
        for each in _alternatives(old):
            if isinstance(each, tuple) and (each[0] == 'dict') == is_mapping:
                _, *items = each[1] if isinstance(form, Pairs) else each
                place.inner += zip(reads, map(self._find_place, form.parts, items), strict=False)

    def _add_fields(self, place: _Place, form: Record, old: Any, outer: Converted | None) -> None:
        records = [it for _, it in self._records_in(old) if it.is_array == form.is_array]
        if len(records) > 1:
            records = [it for it in records if it.tag == form.tag]
        if not records:  # a new member of a union, which an activation keeps
            return
        active = {it.name: it.type for it in records[0].fields}
        names = [field.name for key, field in form.fields.items() if key in active]
        cls = outer.cls if outer and outer.is_model else form.cls
        for key, field in form.fields.items():
            read = partial(_read_field, cls, field.name)
            if cls is not form.cls and key.startswith('$'):  # such as a model's "$set"
                continue
            if key in active:
                place.inner.append((read, self._find_place(field.form, active[key])))
            # The library's commands leave its own additions alone until they are active.
            elif protocol_of_field(form.declared, field.name) <= self._protocol:
                default = field.make_default(self._rules)
                blanks = [default, field.convert(default)]
                if isinstance(default, Enum) and is_model(cls):  # see `use_enum_values`
                    blanks.append(default.value)
                rebuild = partial(_rebuild, cls, names, outer)
                place.fields[key] = _NewField(field.form, self._rules, read, blanks, rebuild)


def _alternatives(old: Any) -> list[Any]:
    """Return the members of a type in a schema, without their limits."""
    if isinstance(old, tuple) and old[0] in ('limited', 'union'):
        return [it for inner, _ in types.pairs_of(old, old) for it in _alternatives(inner)]
    return [old]


def _select(form: Form, values: list[Any]) -> list[Any]:
    """Drop the values of a union's other members, and defaults that violate their annotation."""
    if isinstance(form, DictRecord):
        keys = form.fields.keys()
        required = {key for key, field in form.fields.items() if field.is_required}
        return [it for it in values if type(it) is dict and required <= it.keys() <= keys]
    if isinstance(form, Record) or form.is_model:
        return list(compress(values, map(is_, map(type, values), repeat(form.cls))))
    return list(compress(values, map(isinstance, values, repeat(form.cls or object))))


def _read_items(read: Callable[[Any], Iterable[Any]], values: list[Any]) -> Iterable[Any]:
    return chain.from_iterable(map(read, values))


def _read_field(cls: Any, name: str, records: list[Any]) -> Iterable[Any]:
    if cls is dict:
        return map(dict.get, records, repeat(name), repeat(UNSET))
    if name in getattr(cls, '__pydantic_fields__', ()) and is_model(cls):  # faster, and no warning
        return _read_field(dict, name, list(map(vars, records)))
    return map(getattr, records, repeat(name), repeat(UNSET))


def _find_leaves(value: object, path: str = '') -> Iterator[str]:
    """Yield the paths of all that a record holds. Its `==` is slow, and may overlook a field."""
    cls = type(value)
    if is_model(cls) or (find_record_class(cls) and not isinstance(value, tuple)):
        yield f'{path}__class__'
        for name in sorted(attributes_of(value).keys() - {'__pydantic_fields_set__'}):
            yield from _find_leaves(getattr(value, name), f'{path}{name}.')
    elif path:
        yield path.removesuffix('.')


def _differ(
    values: Iterable[Any], blank: object, split: Callable[[Any], Any] | None
) -> Iterable[Any]:
    """Return for each value whether it may differ from `blank`; nothing if none does."""
    try:
        if split is not None:
            values, blank = map(split, values), split(blank)
        values = list(values)
        return (
            ()
            if values.count(blank) == len(values)
            else list(map(bool, map(ne, values, repeat(blank))))
        )
    except Exception:  # noqa: BLE001 - a value has another class, or is an array without a plain `==`
        return repeat(True)


def _rebuild(cls: Any, names: list[str], outer: Converted | None, record: Any) -> Any:
    """Return a new record that its class has made from copies of these fields of `record`."""
    given = {name: value for name in names for value in _read_field(cls, name, [record])}
    given = deepcopy({name: value for name, value in given.items() if value is not UNSET})
    if is_model(cls) and not cls.__pydantic_custom_init__:
        fields = {name: value for name, value in given.items() if name in cls.model_fields}
        made = run_validators(cls, deepcopy(record.model_extra or {}) | fields)
        copy = record.model_copy(update={name: made[name] for name in cls.model_fields})
        object.__setattr__(copy, '__pydantic_private__', made.get('__pydantic_private__'))
        return copy
    if cls is not dict:  # attrs drops the underscore of a private field from its parameter
        given |= {name.lstrip('_'): value for name, value in given.items() if name[0] == '_'}
        given = {name: given[name] for name in signature(cls).parameters if name in given}
    if outer is None or outer.is_model:
        return cls(**given)
    return outer.dump(outer.load(cls(**given)))
