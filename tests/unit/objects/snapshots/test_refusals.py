"""An object or a snapshot is refused only for a fact about the state, and never for its code."""

import builtins
import logging
import sys
import tracemalloc
from dataclasses import dataclass, field
from itertools import count
from typing import Any, ClassVar, Optional

import attrs
import pytest

from consensual.objects import command, query
from consensual.objects.machine import ObjectMachine
from tests.support.objects.clusters import one_node
from tests.support.objects.machines import apply, started
from tests.support.work import count_calls

PAPERS = ['white', 'black']
messages = count(1)


@dataclass(frozen=True)
class Card:
    name: str


@attrs.frozen
class Suit:
    name: str


@dataclass(frozen=True, eq=False)
class Seat:
    row: int


@dataclass
class Table:
    papers: list[str] = field(default_factory=list)
    cards: list[Card] = field(default_factory=list)
    suits: list[Suit] = field(default_factory=list)
    seats: list[Seat] = field(default_factory=list)

    USUAL: ClassVar[list[str]] = ['grey']

    @command
    def store_constant(self) -> None:
        self.papers = PAPERS

    @command
    def store_constant_of_the_class(self) -> None:
        self.papers = self.USUAL

    @command
    def count_messages(self) -> None:
        logging.getLogger('table').debug('message %d', next(messages))

    @command
    def share_frozen_records(self) -> None:
        self.cards, self.suits = [Card('ace')] * 2, [Suit('hearts')] * 2
        assert self.cards is not self.suits  # type: ignore[comparison-overlap]

    @command
    def share_record_without_equality(self) -> None:
        self.seats = [Seat(1)] * 2

    @query
    def list_papers(self) -> int:
        return len(self.papers)


@pytest.mark.parametrize(
    'action',
    ['store_constant', 'store_constant_of_the_class', 'count_messages', 'share_frozen_records'],
)
def test_correct_command_ends_no_snapshots(action: str, caplog: pytest.LogCaptureFixture) -> None:
    machine = started(table := Table())
    apply(machine, action, {})
    ObjectMachine(restored := Table()).restore(machine.snapshot())
    assert (restored, caplog.text) == (table, '')


def test_record_without_equality_in_two_places_has_no_snapshot() -> None:
    """The two seats are equal, and their copies would not be."""
    machine = started(Table())
    apply(machine, 'share_record_without_equality', {})
    with pytest.raises(ValueError, match=r'is in Table\.seats and again in Table\.seats'):
        machine.snapshot()


def test_query_does_not_read_the_rest_of_the_state() -> None:
    reads = []

    class Watched(Table):
        def __getattribute__(self, name: str) -> Any:
            reads.append(name)
            return super().__getattribute__(name)

    machine = started(Watched())
    reads.clear()
    assert (machine.queries['list_papers']({}), reads) == (0, ['papers'])


def measure_query(items: int) -> tuple[int, int]:
    """Return the calls and the peak memory of a query. The memory also shows a copy made in C."""
    machine = started(table := Table())
    table.papers += map(str, range(items))
    table.cards += map(Card, table.papers)
    run = machine.queries['list_papers']
    assert run({}) == items
    with count_calls() as calls:
        run({})
    tracemalloc.start()
    try:
        run({})
        return calls[0], tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_cost_of_a_query_does_not_grow_with_the_number_of_items() -> None:
    small_calls, small_memory = measure_query(1)
    large_calls, large_memory = measure_query(10_000)
    assert large_calls == small_calls
    assert large_memory < small_memory + 10_000


@dataclass
class Account:
    balance: int = 0

    @command
    def deposit(self, amount: int) -> None:
        self.balance += amount


@dataclass
class Shop:
    account: Optional[Account]

    @command
    def close(self) -> None:
        self.account = None


@dataclass
class App:
    account: Account
    shop: Shop


def test_part_in_another_part_is_refused() -> None:
    """It would be a copy only on the nodes that restore a snapshot."""
    account = Account(3)
    with pytest.raises(ValueError, match=r'is in App\.account and again in Shop\.account'):
        started(App(account, Shop(account)))
    machine = started(app := App(account, Shop(Account(3))))
    app.shop.account = account
    with pytest.raises(ValueError, match=r'is in App\.account and again in Shop\.account'):
        machine.snapshot()


def test_frozen_record_in_two_places_of_the_initial_state_is_refused() -> None:
    with pytest.raises(ValueError, match=r'is in Table\.seats and again in Table\.seats'):
        started(Table(seats=[Seat(1)] * 2))


def test_list_in_two_places_of_the_initial_state_is_refused() -> None:
    empty: list[Any] = []
    with pytest.raises(ValueError, match=r'is in Table\.papers and again in Table\.cards'):
        ObjectMachine(Table(empty, empty))


PLACES = 'attribute', 'parameter', 'result'


@pytest.mark.skipif(sys.version_info < (3, 15), reason='needs frozendict')
@pytest.mark.parametrize('place', PLACES)
def test_frozendict_in_the_schema_is_refused_by_name(place: str) -> None:
    frozen = vars(builtins)['frozendict']
    attribute, parameter, result = (frozen[str, int] if it == place else int for it in PLACES)

    @dataclass
    class Prices:
        current: attribute = field(default_factory=attribute)

        @command
        def replace(self, prices: parameter) -> result:
            raise NotImplementedError

    with pytest.raises(TypeError, match=r'frozendict\[str, int\] cannot be replicated: .* a dict'):
        one_node(Prices())
