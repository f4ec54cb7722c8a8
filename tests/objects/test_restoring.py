"""A value that is written to a snapshot is restored exactly. Otherwise no snapshot is written.

The sets in these tests are written in another order than Python iterates them. For a class with
`__post_init__`, that makes `consensual.objects.restoring` build the value.
"""

from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Any, Final, Generic, Optional, TypedDict, TypeVar

import pytest
from msgspec import Meta, Raw, Struct

from consensual.objects.copying import Comparison
from tests.objects.snapshot_lines import read, write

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


@dataclass
class Box(Generic[T]):
    item: T
    items: list[T]


@dataclass
class Price(Box[Decimal]):
    ids: set[int] = field(default_factory=unsorted)

    def __post_init__(self) -> None:
        pass


@dataclass
class WithFinal:
    checked: Final[list[Checked]]
    ids: set[int] = field(default_factory=unsorted)


class Entry(TypedDict):
    checked: Checked
    ids: set[int]


class Visits(Struct, frozen=True):
    """Its `__post_init__` changes a value inside of another record."""

    checked: tuple[Checked, ...]
    ids: set[int]

    def __post_init__(self) -> None:
        self.checked[0].number += 10


VALUES: dict[str, tuple[Any, Any]] = {
    'omitted defaults of other types': (list[LooseDefaults], [LooseDefaults()]),
    'minimum length and a title': (
        Annotated[set[int], Meta(min_length=2, title='ids')],
        {*range(257)},
    ),
    'generic base class': (list[Price], [Price(Decimal('1.5'), [Decimal(2)])]),
    'final': (list[WithFinal], [WithFinal([Checked(1)])]),
    'order of a typed dict': (list[Entry], [{'ids': unsorted(), 'checked': Checked(1)}]),
    'change in an inner record': (dict[str, Visits], {'a': Visits((Checked(1),), unsorted())}),
    'raw': (list[Raw], [Raw(b'{"a":1}') for _ in range(257)]),
}


@pytest.mark.parametrize('name', VALUES)
def test_value_is_restored_exactly(name: str) -> None:
    type_, value = VALUES[name]
    restored, _ = read(type_, write(type_, value))
    Comparison().check('the value', value, restored)


@dataclass
class Link:
    next: Optional['Link']
    ids: set[int] = field(default_factory=unsorted)

    def __post_init__(self) -> None:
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
@pytest.mark.parametrize('text', [b'{\n"a":1}', b'1.50'])
def test_raw_text_that_a_snapshot_would_change_is_refused(text: bytes, count: int) -> None:
    with pytest.raises(ValueError, match='decode it and encode it again'):
        write(list[Raw], [Raw(text) for _ in range(count)])


class InnerDefault(Struct, omit_defaults=True):
    sizes: tuple[float, ...] = (0,)


def test_text_that_is_written_is_checked_and_not_only_that_of_the_encoder() -> None:
    """The encoder omits the default. The snapshot has it, and it would come back as `(0.0,)`."""
    with pytest.raises(ValueError, match='in a copy'):
        write(InnerDefault, InnerDefault())
