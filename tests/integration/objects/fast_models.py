"""Draws Pydantic models and collections with a length limit, both ordinary and awkward ones."""

from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import IntFlag
from http import HTTPStatus
from math import inf
from pathlib import Path
from random import Random
from typing import Annotated, Any, Literal, NamedTuple, Self
from uuid import UUID

from msgspec import Meta, Struct
from pydantic import (
    AwareDatetime,
    BaseModel,
    Field,
    GetPydanticSchema,
    RootModel,
    computed_field,
    create_model,
    field_serializer,
)

from tests.integration.objects import drawn_types as drawn
from tests.integration.objects.drawn_types import BERLIN, Channel, Colour
from tests.support.objects.undecodable import Labelled, Period

Case = tuple[Any, list[Any]]
"""An annotation, and values that may or may not fit it."""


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

LEAVES: list[Case] = [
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


def draw_case(seed: int) -> Case:
    """Return a leaf inside a model or a limited collection, and up to two more layers."""
    random = Random(seed)

    def in_any_model(case: Case) -> Case:
        return in_model(case, random.choice(BASES))

    required = [in_model, in_any_model, in_limited_list, in_limited_dict]
    case = random.choice(LEAVES)
    for layer in random.choices([*required, in_dataclass, in_optional], k=random.randint(1, 2)):
        case = layer(case)
    return random.choice(required)(case)
