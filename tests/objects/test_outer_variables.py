"""No snapshot is written if a restored object could differ because of something outside of it.

The node then keeps its whole log. After a restart, it applies all commands again, so that variables
of the program get the same values as before.
"""

from copy import deepcopy
from dataclasses import dataclass, field
from enum import Enum
from itertools import count
from typing import Any, ClassVar, Optional

import pytest

from consensual.objects import command
from consensual.objects.machine import ObjectMachine
from tests.objects.test_machine import apply, started

THEMES = {'light': {'paper': 'white'}, 'dark': {'paper': 'black'}}
numbers = count(1)


class Proxy:
    """An object as `flask.request` outside of a request."""

    def __getattribute__(self, name: str) -> Any:
        raise RuntimeError('outside of a request')

    def __iter__(self) -> Any:
        raise RuntimeError('outside of a request')

    def __next__(self) -> Any:
        raise RuntimeError('outside of a request')


request: Any = Proxy()


class Size(Enum):
    SMALL = 'small'


@dataclass(frozen=True)
class Card:
    name: str


@dataclass(frozen=True, eq=False)
class Seat:
    row: int


EMPTY = Card('')


@dataclass
class Task:
    name: str
    id: int = field(default_factory=count(1).__next__)


@dataclass
class Settings:
    theme: dict[str, str] = field(default_factory=dict)

    USUAL: ClassVar[dict[str, str]] = {'paper': 'grey'}

    @command
    def choose(self, name: str) -> None:
        self.theme = THEMES[name]

    @command
    def reset(self) -> None:
        self.theme = self.USUAL

    @command
    def copy(self, name: str) -> None:
        self.theme = deepcopy(THEMES[name])


@dataclass
class Game:
    cards: list[Card] = field(default_factory=list)
    top: Optional[Card] = None

    @command
    def play(self, name: str) -> None:
        self.cards = [card for card in self.cards if card is not self.top]
        self.top = Card(name)
        self.cards.append(self.top)


@dataclass
class EqualCards:
    """Has the same frozen object in two places, but compares only what is unique by `is`."""

    cards: list[Card] = field(default_factory=list)
    top: Optional[Card] = None
    size: Size = Size.SMALL

    @command
    def play(self, name: str) -> None:
        if self.top is not None and self.size is Size.SMALL and type(name) is str:
            self.cards.remove(self.top)
        if name == 'of the request' and request.card == EMPTY:
            self.top = EMPTY
        self.top = Card(name)
        self.cards.append(self.top)


@dataclass
class Theatre:
    seats: list[Seat] = field(default_factory=list)
    best: Optional[Seat] = None

    @command
    def build(self) -> None:
        self.best = Seat(1)
        self.seats.append(self.best)


@dataclass
class Tasks:
    tasks: list[Task] = field(default_factory=list)

    @command
    def add(self, name: str) -> None:
        self.tasks.append(Task(name))


@dataclass
class Invoices:
    last: int = 0

    @command
    def write(self) -> None:
        self.last = next(numbers)


@dataclass
class Account:
    balance: int = 0

    @command
    def deposit(self, amount: int) -> None:
        self.balance += amount


@dataclass
class Shop:
    account: Account

    @command
    def buy(self) -> None:
        self.account.balance -= 1


@dataclass
class App:
    account: Account
    shop: Shop


def machine_after(state: object, action: str, **parameters: Any) -> ObjectMachine:
    """Return the state machine of an object after a command."""
    machine = started(state)
    apply(machine, action, parameters)
    return machine


@pytest.mark.parametrize(
    ('state', 'call', 'message'),
    [
        (Settings(), {'action': 'choose', 'name': 'dark'}, 'is in THEMES and again in .*deepcopy'),
        (Settings(), {'action': 'reset'}, r'is in Settings.USUAL and again in Settings.theme'),
        (Game(), {'action': 'play', 'name': 'a'}, r'compare it by `==` in Game.play\(\)'),
        (Theatre(), {'action': 'build'}, 'is in Theatre.seats and again in Theatre.best'),
        (Tasks(), {'action': 'add', 'name': 'a'}, r'the iterator in the default of Task.id'),
        (Invoices(), {'action': 'write'}, r'Invoices.write\(\) uses the iterator numbers'),
    ],
)
def test_object_that_a_restart_would_change_has_no_snapshot(
    state: object, call: dict[str, Any], message: str
) -> None:
    machine = machine_after(state, **call)
    with pytest.raises(ValueError, match=message):
        machine.snapshot()


@pytest.mark.parametrize(
    ('state', 'call'),
    [
        (Settings(THEMES['dark']), {'action': 'copy', 'name': 'dark'}),
        (EqualCards(), {'action': 'play', 'name': 'a'}),
    ],
)
def test_copies_and_comparisons_with_unique_objects_are_allowed(
    state: object, call: dict[str, Any]
) -> None:
    assert machine_after(state, **call).snapshot()['parts']['']


def test_iterator_is_reported_at_the_start(caplog: pytest.LogCaptureFixture) -> None:
    """Not only when a snapshot is due."""
    ObjectMachine(Invoices())
    assert 'begins again after a restart' in caplog.text


def test_part_in_another_part_is_refused() -> None:
    account = Account()
    with pytest.raises(ValueError, match=r'is in App.account and again in Shop.account'):
        ObjectMachine(App(account, Shop(account)))
