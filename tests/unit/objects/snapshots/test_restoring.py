"""A value that is written to a snapshot is restored exactly. Otherwise no snapshot is written."""

from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Any, Final, Generic, NotRequired, Optional, TypedDict, TypeVar

import pytest
from msgspec import UNSET, Meta, Raw, Struct, UnsetType, json

from consensual.objects.codec.capture import StateCopier
from consensual.objects.codec.comparison import Comparison
from tests.support.objects.snapshot_lines import read, write

T = TypeVar('T')


def unsorted() -> set[int]:
    return {8, 1}


@dataclass
class Checked:
    number: int

    def __post_init__(self) -> None:
        self.number += 1


class LooseDefaults(Struct, omit_defaults=True):
    note: str = None  # type: ignore[assignment]
    price: float = 0
    amount: Decimal = 0  # type: ignore[assignment]
    tags: list[str] = ()  # type: ignore[assignment]
    corner: tuple[float, float] = (0, 0)
    unset: int | UnsetType = UNSET


class GenericDefault(Struct, Generic[T], omit_defaults=True):
    item: T = 0  # type: ignore[assignment]


@dataclass
class Box(Generic[T]):
    item: T
    items: list[T]


@dataclass
class Price(Box[Decimal]):
    count: int = 0

    def __post_init__(self) -> None:
        self.count += 1


@dataclass
class Counting(Generic[T]):
    item: T
    count: int = 0

    def __post_init__(self) -> None:
        self.count += 1


@dataclass
class Delegating:
    """`copy.copy` cannot copy it."""

    numbers: list[int]

    def __getattr__(self, name: str) -> Any:
        return getattr(self.numbers, name)


@dataclass
class Growing:
    inner: Delegating

    def __post_init__(self) -> None:
        self.inner.append(0)


@dataclass
class WithFinal:
    checked: Final[list[Checked]]
    ids: set[int] = field(default_factory=unsorted)


class Entry(TypedDict):
    checked: Checked
    ids: NotRequired[set[int]]


class Patch(Struct):
    amount: Counting[Decimal] | UnsetType = UNSET
    others: list[Checked] | UnsetType = UNSET


class Credit(Struct, tag=True):
    checked: Checked


class Debit(Struct, tag=True):
    checked: Checked


class Visits(Struct, frozen=True):
    """Its `__post_init__` changes a value inside of another record."""

    checked: tuple[Checked, ...]
    ids: set[int]

    def __post_init__(self) -> None:
        self.checked[0].number += 10


class Basket(Struct, dict=True):
    numbers: list[int]

    def __post_init__(self) -> None:
        vars(self)['step'] = 1


class Order(Struct):
    """Its `__post_init__` reads an undeclared attribute of the basket, and changes its list."""

    basket: Basket

    def __post_init__(self) -> None:
        self.basket.numbers.append(vars(self.basket)['step'])


Bound = TypeVar('Bound', bound=Price)


@dataclass
class Holder(Generic[Bound]):
    item: Bound


VALUES: dict[str, tuple[Any, Any]] = {
    'omitted defaults of other types': (list[LooseDefaults], [LooseDefaults(), LooseDefaults()]),
    'omitted default of a generic class': (GenericDefault[float], GenericDefault()),
    'minimum length and a title': (
        Annotated[set[int], Meta(min_length=2, title='ids')],
        {*range(257)},
    ),
    'generic base class': (list[Price], [Price(Decimal('1.5'), [Decimal(2)])]),
    'generic class': (list[Counting[Decimal]], [Counting(Decimal(2))]),
    'record with __getattr__': (Growing, Growing(Delegating([1]))),
    'union with unset': (Patch, Patch(Counting(Decimal(2)), [Checked(1)])),
    'tags and titles': (
        list[Annotated[Credit, Meta(title='in')] | Annotated[Debit, Meta(title='out')]],
        [Debit(Checked(1)), Credit(Checked(1))],
    ),
    'change in an inner struct': (Order, Order(Basket([5]))),
    'type variable with a bound': (Holder, Holder(Price(Decimal(1), []))),
    'final': (list[WithFinal], [WithFinal([Checked(1)])]),
    'order of a typed dict': (list[Entry], [{'ids': unsorted(), 'checked': Checked(1)}]),
    'change in an inner record': (dict[str, Visits], {'a': Visits((Checked(1),), unsorted())}),
}


@pytest.mark.parametrize('name', VALUES)
def test_value_is_restored_exactly(name: str) -> None:
    type_, value = VALUES[name]
    restored, _ = read(type_, write(type_, value))
    Comparison().check('the value', value, restored)


@dataclass
class Link:
    next: Optional['Link']
    count: int = 0

    def __post_init__(self) -> None:
        self.count += 1
        links_made.append(self)


links_made: list[Link] = []


def test_each_record_of_a_chain_is_made_only_a_few_times() -> None:
    """If each level made its fields twice, a chain of 30 records would take hours."""
    chain = None
    for _ in range(10):
        chain = Link(chain)
    lines = write(Link, chain)
    links_made.clear()
    assert read(Link, lines)[0] == chain
    assert len(links_made) <= 2 * 10


@pytest.mark.parametrize('count', [1, 257])
def test_line_break_in_raw_json_does_not_end_a_line_of_the_snapshot(count: int) -> None:
    restored, _ = read(list[Raw], write(list[Raw], [Raw(b'{\n"a": 1}') for _ in range(count)]))
    assert restored == [Raw(b'{"a":1}')] * count


def test_command_has_a_default_that_a_snapshot_would_omit() -> None:
    """A later version of the program may have another default."""

    class Item(Struct, omit_defaults=True):
        price: float = 0

    assert json.decode(StateCopier[Item](Item, 'item').complete('{}'), type=dict) == {'price': 0.0}


def test_default_that_has_the_type_of_its_field_is_written() -> None:
    """A later version of the program may have another default."""
    assert b'{"item":0}' in b''.join(write(GenericDefault[int], GenericDefault()))


@dataclass
class Row:
    ids: set[int]


@dataclass
class Table:
    """Only the decoder restores it: `__post_init__` gives the rows an undeclared attribute."""

    rows: list[Row]

    def __post_init__(self) -> None:
        for position, row in enumerate(self.rows):
            vars(row)['position'] = position


@pytest.mark.parametrize('ids', [[1, 8], [8, 1]])
def test_order_of_a_set_does_not_decide_how_a_value_is_restored(ids: list[int]) -> None:
    """Each process has another order for a set of strings, so the nodes would differ."""
    table = StateCopier[Table](Table, 'the table').restore(json.encode({'rows': [{'ids': ids}]}))
    assert vars(table.rows[0]) == {'ids': {1, 8}, 'position': 0}


@dataclass
class Remembering:
    """`first` is not stored. A copy computes it again, from a set with another order."""

    ids: set[int]

    def __post_init__(self) -> None:
        self.first = next(iter(self.ids))


def test_text_that_is_written_is_checked_and_not_only_that_of_the_encoder() -> None:
    """8 and 0 have the same place in a small set, so the one that is added first comes first."""
    ids = {8}
    ids.add(0)
    with pytest.raises(ValueError, match='contains 8, which would be 0 in a copy'):
        write(Remembering, Remembering(ids))
