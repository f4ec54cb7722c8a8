"""Draws Pydantic models, unions and limited collections, both ordinary and awkward ones."""

import json
from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntFlag
from functools import wraps
from http import HTTPStatus
from math import inf
from pathlib import Path
from random import Random
from typing import Annotated, Any, Literal, NamedTuple, Self
from uuid import UUID

import msgspec
from msgspec import Meta, Struct, StructMeta
from pydantic import (
    AwareDatetime,
    BaseModel,
    Field,
    GetPydanticSchema,
    RootModel,
    TypeAdapter,
    computed_field,
    create_model,
    field_serializer,
)

from consensual import Conversion, register_type
from tests.integration.objects import drawn_types as drawn
from tests.integration.objects.drawn_types import BERLIN, Channel, Colour
from tests.support.objects.undecodable import Labelled, Period

Case = tuple[Any, list[Any]]
"""An annotation, and values that may or may not fit it."""


user_calls: list[str] = []
"""The hooks, conversions and factories below note each of their calls here."""


class Open(Enum):
    """Makes up a member for each unknown value."""

    MAIL = 'mail'

    @classmethod
    def _missing_(cls, value: object) -> Self:
        user_calls.append('_missing_')
        member = object.__new__(cls)
        member._name_, member._value_ = 'UNKNOWN', value
        return member


class Ratio(Enum):
    """Has a value that msgspec can write, but not read."""

    HALF = 0.5


@dataclass
class Money:
    currency: str


def dump_money(money: Money) -> str:
    user_calls.append('dump')
    return money.currency.lower()


def load_money(currency: str) -> Money:
    user_calls.append('load')
    return Money({'eur': 'EUR'}[currency])


register_type(Money, Conversion(str, dump=dump_money, load=load_money))


@dataclass
class Hooked:
    count: int

    def __post_init__(self) -> None:
        user_calls.append('__post_init__')
        if self.count == 1:
            raise ValueError('must not be 1')


def next_serial() -> int:
    user_calls.append('factory')
    return 7


@dataclass
class Numbered:
    serial: int = field(default_factory=next_serial)


@dataclass
class Flat:
    weight: float
    name: str


class Access(IntFlag):
    READ = 1
    WRITE = 2


class Doubling(NamedTuple('Doubling', [('number', int)])):
    __slots__ = ()

    def __new__(cls, number: int) -> Self:
        if number > 1:
            raise ValueError('too large')
        return super().__new__(cls, 2 * number)


@dataclass
class Listing(list):
    title: str


@dataclass
class Underscored:
    _hidden: int
    shown: float = 0


class Renamed(Struct, rename='upper', tag=True):
    count: int = 0


class Link(BaseModel):
    next: 'Link | None' = None


def make_deep_cases() -> list[Case]:
    """Return values that are too deep for the forms, but not for msgspec."""
    chain = document = None
    for _ in range(400):
        chain = Link(next=chain)
        document = [document]
    return [(Link, [chain]), (RootModel[Any], [RootModel[Any](document)])]


NOON = datetime(2026, 1, 2, 12, tzinfo=UTC)
PARSED = TypeAdapter(datetime).validate_python('2026-01-02T12:00:00+05:30')
OFFSETS = [NOON.replace(tzinfo=timezone(timedelta(seconds=it))) for it in (3600, -86340, 61, 60.5)]

LEAVES: list[Case] = [
    (datetime, [PARSED, PARSED.replace(fold=1), *OFFSETS]),
    (dict[datetime, int], [{PARSED: 1, OFFSETS[0]: 2}, {NOON: 1, OFFSETS[2]: 2}]),
    (Any, [{'a': [1, 0.5, None, 'é']}, 2**70, {'a': {1: 2}}, [inf], [Channel.SMS], '\ud800']),
    (Open, [Open.MAIL, Open('sms')]),
    (Money, [Money('EUR'), Money('USD'), Money(None)]),  # type: ignore[arg-type]
    (Hooked, [Hooked(0)]),
    (Numbered, [Numbered()]),
    (Flat, [Flat(0.5, 'a'), Flat(1, '$as')]),
    (list[float], [[0.5, 1e22], [1]]),
    (int, [0, -(2**63), 2**70, True, '1']),
    (float, [0.5, -0.0, 1e22, 1, 2**60 + 1, inf]),
    (str, ['', 'é😀"$set', '\ud800', Channel.MAIL]),
    (bytes, [b'\xff', bytearray(1)]),
    (Decimal, [Decimal('9.90'), Decimal('1E+3'), Decimal('NaN'), 0]),
    (UUID, [UUID(int=1), str(UUID(int=1))]),
    (date, [date.min, NOON]),
    (time, [time(9), time(9, tzinfo=UTC), time(9, fold=1)]),
    (timedelta, [timedelta(1)]),
    (datetime, [NOON, NOON.replace(tzinfo=None), NOON.astimezone(BERLIN)]),
    (AwareDatetime, [NOON, NOON.astimezone(BERLIN)]),
    (Colour, [Colour.RED, 'red']),
    (Channel, [Channel.SMS, 'sms']),
    (HTTPStatus, [HTTPStatus.OK, 200]),
    (Access, [Access.READ, Access(3)]),
    (Labelled, [Labelled.MAIL]),
    (Literal[1, 2] | None, [1, 3, None, True]),
    (Literal['a', 'b'], ['a', 'c']),
    (Literal[Channel.MAIL], [Channel.MAIL]),
    (Annotated[int, Meta(ge=0)], [1, -1]),
    (int | float | str | bool, [1, 1.0, 'a', True]),
    (str | UUID, ['a', UUID(int=1)]),
    (dict[int, bool], [{2: True, 1: False}, {'1': True}]),
    (dict[Channel, int], [{Channel.MAIL: 1}]),
    (dict[HTTPStatus, int], [{HTTPStatus.OK: 1}]),
    (dict[datetime, int], [{NOON: 1}]),
    (dict[str, Any], [{'a': [1.0]}, {'a': (1,)}]),
    (set[int], [{8, 1}]),
    (Path, [Path('a')]),
    (Doubling, [Doubling(1)]),
    (Listing, [Listing('a')]),
    (Underscored, [Underscored(1), Underscored(1, 0.5)]),
    (Renamed, [Renamed()]),
    (Period, [Period(hours=1), Period(minutes=1)]),
    (drawn.Packed[float], [drawn.Packed(0.5), drawn.Packed(1)]),
    (drawn.Pair[float], [drawn.Pair(0.5), drawn.Pair(1), (0.5, 1)]),
    (drawn.Entry[int], [{'item': 1}, {}]),
    (drawn.Counting, [drawn.Counting(1)]),
    (drawn.Validated, [drawn.Validated(1)]),
    (drawn.Loose, [drawn.Loose(), drawn.Loose('a', ['b'], 1.0)]),
    (drawn.LooseModel, [drawn.LooseModel(), drawn.LooseModel(note='a', tags=['b'])]),
    (drawn.Model[int], [drawn.Model[int](item=1), drawn.Model(item=1)]),
    (RootModel[list[int]], [RootModel[list[int]]([1])]),
]


class Decorated(BaseModel):
    """Has options that change Pydantic's JSON, but not what is stored."""

    note: str = Field('', alias='Note', exclude=True)

    @field_serializer('note')
    def shout(self, note: str) -> str:
        return note.upper()

    @computed_field
    def length(self) -> int:
        return len(self.note)


class WithPrivate(BaseModel):
    _uses: int = 0


class WithExtra(BaseModel, extra='allow'):
    pass


class WithEnumValues(BaseModel, use_enum_values=True):
    channels: list[Channel] = []


class WithSlot(BaseModel):
    __slots__ = ('cache',)


class WithNew(BaseModel):
    """Cannot be restored, which only the round-trip check of the general path notices."""

    def __new__(cls, **fields: Any) -> Self:
        if not fields:
            raise TypeError('needs fields')
        return super().__new__(cls)


BASES = [BaseModel, Decorated, WithPrivate, WithExtra, WithEnumValues, WithSlot, WithNew]


class Delegating(BaseModel):
    """Looks like a dataclass to msgspec 0.21, which looks for the fields on the instance."""

    flat: Flat

    def __getattr__(self, name: str) -> Any:
        return getattr(self.flat, name)


class Watched(BaseModel):
    def __getattribute__(self, name: str) -> Any:
        if name == '__setstate__':
            user_calls.append(name)
        return super().__getattribute__(name)


class Wrapping(BaseModel):
    @wraps(BaseModel.__setstate__)
    def __setstate__(self, state: dict[Any, Any]) -> None:
        user_calls.append('__setstate__')
        super().__setstate__(state)


@dataclass(init=False)
class Lazy:
    count: int

    def __getattr__(self, name: str) -> int:
        if name != 'count':
            raise AttributeError(name)
        user_calls.append(name)
        return 1


class Kinded(Struct):
    kind: str


class Hiding(Kinded):
    kind = 'hides the slot'


class Noting(StructMeta):
    def __call__(self, *arguments: Any, **keywords: Any) -> Any:
        user_calls.append('__call__')
        return super().__call__(*arguments, **keywords)


class Noted(Struct, metaclass=Noting):
    count: int


class NotedWithModel(Noted):
    model: RootModel[int]


@dataclass(frozen=True)
class Secret:
    keys: list[str] = field(repr=False)


class Guarded(BaseModel):
    """Has an odd default with the same `repr` as every valid value."""

    secret: Secret = Secret(())  # type: ignore[arg-type]


class Reserved(BaseModel):
    model__extra: int = 0


class Relabelled(Enum):
    """Has two members that are written alike."""

    FIRST = 'a'
    SECOND = 'A'


Relabelled.SECOND._value_ = 'a'


UNUSUAL_CLASSES: list[Case] = [
    (Delegating, [Delegating(flat=Flat(0.5, 'a'))]),
    (Watched, [Watched()]),
    (Wrapping, [Wrapping()]),
    (Lazy, [Lazy()]),
    (Hiding, [Hiding('a')]),
    (NotedWithModel, [NotedWithModel(1, RootModel[int](1))]),
    (Guarded, [Guarded(secret=Secret(['a']))]),
    (Reserved, [Reserved()]),
    (dict[Relabelled, int], [dict.fromkeys(Relabelled, 1)]),
]
"""Values that look plain, but that msgspec and the forms treat differently."""


def in_model(case: Case, base: type[BaseModel] = BaseModel) -> Case:
    inner, values = case
    unchecked = Annotated[inner, GetPydanticSchema(lambda _, find: find(Any))]
    cls = create_model('Outer', __base__=base, item=(unchecked, ...), count=(int, 0))
    first = values[0]
    reordered, incomplete, extended = (cls(item=first) for _ in range(3))
    del reordered.item, incomplete.item
    reordered.item = first
    vars(extended)['undeclared'] = 1
    child = create_model('Child', __base__=cls)(item=first)
    variants = cls(count=0, item=first), reordered, incomplete, extended, child
    return cls, [*(cls(item=each) for each in values), *variants]


def in_limited_list(case: Case) -> Case:
    inner, values = case
    lists = [*([each] for each in values), [], values[:1] * 2, values[:1] * 3]
    return Annotated[list[inner], Meta(min_length=1, max_length=2)], lists


def in_limited_dict(case: Case) -> Case:
    inner, values = case
    dicts = [*({'a': each} for each in values), dict.fromkeys('ab', values[0])]
    return Annotated[dict[str, inner], Meta(max_length=1)], dicts


def in_dataclass(case: Case) -> Case:
    inner, values = case
    cls = make_dataclass('Box', [('item', inner), ('weight', float)])
    return cls, [*(cls(each, 0.5) for each in values), cls(values[0], 1)]


def in_optional(case: Case) -> Case:
    inner, values = case
    return inner | None, [*values, None]


def in_tuple(case: Case) -> Case:
    inner, values = case
    return tuple[tuple[inner, ...], int], [*(((each,), 1) for each in values), ((), 1, 2)]


def in_union(case: Case) -> Case:
    """Return a tagged union of two dataclasses with the same fields, a model and None."""
    first, second, model = in_dataclass(case), in_dataclass(case), in_model(case)
    return first[0] | second[0] | model[0] | None, [*first[1], second[1][0], model[1][0], None]


def beside_any(case: Case) -> Case:
    """Return a model that also has `Any`, so that earlier releases write it by its form."""
    return in_model(in_tuple_with(case, Any, {'a': 1}))


def beside_path(case: Case) -> Case:
    """Return a value that is not plain as a whole, and that msgspec cannot read."""
    return in_tuple_with(case, Path, Path('a'))


def in_tuple_with(case: Case, annotation: Any, other: object) -> Case:
    inner, values = case
    return tuple[inner, annotation], [(each, other) for each in values]


LAYERS: list[Callable[[Case], Case]] = [
    in_model,
    in_limited_list,
    in_limited_dict,
    in_union,
    beside_any,
    beside_path,
]
"""Each of these gives a type that has a fast path, unless something inside it prevents that."""


def draw_case(seed: int) -> Case:
    """Return a leaf inside a model or a limited collection, and up to two more layers."""
    random = Random(seed)

    def in_any_model(case: Case) -> Case:
        return in_model(case, random.choice(BASES))

    required = [*LAYERS, in_any_model]
    optional = in_dataclass, in_optional, in_tuple
    case = random.choice(LEAVES)
    for layer in random.choices([*required, *optional], k=random.randint(1, 2)):
        case = layer(case)
    return random.choice(required)(case)


_REPLACEMENTS = None, False, 1, 1.0, 'NaN', 'sms', [], {}, '2026-01-02T12:00:00+00:00'


def edit_json(text: str | bytes, random: Random) -> str:
    """Return JSON in which one value is removed, moved, added or replaced."""
    root = [json.loads(text)]
    places: list[tuple[Any, Any]] = [(root, 0)]
    for parent, key in places:
        if isinstance(inner := parent[key], dict | list):
            keys = inner if isinstance(inner, dict) else range(len(inner))
            places += [(inner, each) for each in keys]
    parent, key = random.choice(places[1:] or places)
    match random.randrange(6):
        case 0 if parent is not root:
            del parent[key]
        case 1 if isinstance(parent, dict):
            parent[key] = parent.pop(key)
        case 1 | 2 if isinstance(parent, list):
            parent.append(parent[key])
        case 2:
            parent[random.choice(['new', '$as', '$set', '$type'])] = {}
        case _:
            parent[key] = random.choice(_REPLACEMENTS)
    return msgspec.json.encode(root[0]).decode()


def make_record(kind: str, fields: list[tuple[Any, ...]]) -> Any:
    """Return a class with fields that are given as (name, type) or (name, type, default)."""
    if kind == 'model':
        declared = {name: (type_, *(default or [...])) for name, type_, *default in fields}
        return create_model('Line', **declared)
    if kind == 'struct':
        return msgspec.defstruct('Line', fields)
    return make_dataclass('Line', fields, slots=kind == 'slots')


RECORD_KINDS = 'model', 'struct', 'dataclass', 'slots'

UPGRADES: dict[str, tuple[list[tuple[Any, ...]], list[tuple[Any, ...]], list[object]]] = {
    'added float': ([], [('discount', float, 0)], []),
    'added decimal': ([], [('price', Decimal, 0)], []),
    'added record': ([], [('inner', Flat | None, None)], []),
    'removed field': ([('note', str)], [], ['a']),
    'int to float': ([('size', int)], [('size', float)], [1]),
    'str to optional': ([('note', str)], [('note', str | None)], ['a']),
    'str to union': ([('note', str)], [('note', str | Path)], ['a']),
    'record to union': ([('inner', Flat)], [('inner', Flat | Hooked)], [Flat(0.5, 'a')]),
    'default no longer None': ([('place', Path, None)], [('place', Path, Path('a'))], []),
    'removed member': ([('channel', Channel)], [('channel', Open)], [Channel.SMS]),
    'reordered': ([('a', int), ('b', int)], [('b', int), ('a', int)], [1, 2]),
}
"""The fields of a record in an earlier and a later schema, and the earlier field values."""
