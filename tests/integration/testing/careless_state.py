"""More replicated objects of programmers who have not read the rules; see `careless_classes`.

Their commands depend on earlier calls in the same process, or on more than the object.
"""
# ruff: noqa: B006, B019, PLW0603

import asyncio
import random
import threading
import time
from collections import defaultdict
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property, lru_cache
from itertools import count, cycle
from typing import Any, ClassVar, Optional

from consensual import command, query
from tests.integration.testing.careless_classes import CASES, Comment, found

__all__ = ['CASES']


# State outside of the object


@found('class attribute InvoiceNumbers.last', ('create', 'ann'), ('create', 'bob'))
@dataclass
class InvoiceNumbers:
    last: ClassVar[int] = 0
    invoices: dict[int, str] = field(default_factory=dict)

    @command
    def create(self, customer: str) -> None:
        InvoiceNumbers.last += 1
        self.invoices[InvoiceNumbers.last] = customer


@dataclass
class Task:
    name: str
    id: int = field(default_factory=count(1).__next__)


@found('tasks is .* the default of Task.id', ('add', 'a'), ('add', 'b'))
@dataclass
class CountedTasks:
    tasks: dict[int, Task] = field(default_factory=dict)

    @command
    def add(self, name: str) -> None:
        task = Task(name)
        self.tasks[task.id] = task


@found(r'default argument of MutableDefault.see\(\)', ('visit', 'a'), ('visit', 'b'))
@dataclass
class MutableDefault:
    visitors: int = 0

    def see(self, name: str, names: list[str] = []) -> int:
        names.append(name)
        return len(names)

    @command
    def visit(self, name: str) -> None:
        self.visitors = self.see(name)


DEFAULTS = {'theme': 'light'}


@found('global variable DEFAULTS', ('reset',), ('set', 'theme', 'dark'))
@dataclass
class ConstantWithoutCopy:
    settings: dict[str, str] = field(default_factory=dict)

    @command
    def reset(self) -> None:
        self.settings = DEFAULTS

    @command
    def set(self, name: str, value: str) -> None:
        self.settings[name] = value


HISTORY = []


@found('raises IndexError on another.* global variable HISTORY', ('put', 'a'), ('undo',))
@dataclass
class HistoryOutside:
    content: str = ''

    @command
    def put(self, content: str) -> None:
        HISTORY.append(self.content)
        self.content = content

    @command
    def undo(self) -> None:
        self.content = HISTORY.pop()


total = 0


@found('last is 2 on one node and 1 on another.* global variable .*total', ('add', 1))
@dataclass
class GlobalStatement:
    last: int = 0

    @command
    def add(self, amount: int) -> None:
        global total
        total += amount
        self.last = total


numbers = count(1)


@found('last is 2 on one node and 1 on another.* global variable numbers', ('write',))
@dataclass
class NumberFromIterator:
    """One call is enough, because all calls are made twice."""

    last: int = 0

    @command
    def write(self) -> None:
        self.last = next(numbers)


@found('theme.* class attribute SharedTheme.USUAL', ('reset',), ('paint', 'red'))
@dataclass
class SharedTheme:
    USUAL: ClassVar[dict[str, str]] = {'paper': 'grey'}
    theme: dict[str, str] = field(default_factory=dict)

    @command
    def reset(self) -> None:
        self.theme = self.USUAL

    @command
    def paint(self, colour: str) -> None:
        self.theme['paper'] = colour


workers = cycle(['ann', 'bob', 'cid'])


@found('global variable workers', ('assign', 'a'), ('assign', 'b'))
@dataclass
class TakingTurns:
    tasks: dict[str, str] = field(default_factory=dict)

    @command
    def assign(self, task: str) -> None:
        self.tasks[task] = next(workers)


class Plugin:
    installed: ClassVar[list[str]] = []


@found(
    r"it returns \['a'\] on one node and \[\] .* Plugin.installed", ('install', 'a'), ('installed',)
)
@dataclass
class DataInAnotherClass:
    count: int = 0

    @command
    def install(self, name: str) -> None:
        Plugin.installed.append(name)
        self.count += 1

    @query
    def installed(self) -> list[str]:
        return Plugin.installed


dice = random.Random(7)


@found('global variable dice', ('roll',), ('roll',))
@dataclass
class SeededRandom:
    last: int = 0

    @command
    def roll(self) -> None:
        self.last = dice.randint(1, 1000)


class Meter:
    def __init__(self) -> None:
        self.value = 0

    def increase(self) -> int:
        self.value += 1
        return self.value


meter = Meter()


@found('global variable meter', ('use',), ('use',))
@dataclass
class SharedMeter:
    value: int = 0

    @command
    def use(self) -> None:
        self.value = meter.increase()


@found(
    r'it returns 3 on one node and 4 on another.* cache of CachedPrices.look_up\(\)',
    *[('set', 'tea', 3), ('total', ['tea']), ('set', 'tea', 4), ('total', ['tea'])],
)
@dataclass(eq=False)
class CachedPrices:
    prices: dict[str, int] = field(default_factory=dict)

    @command
    def set(self, item: str, price: int) -> None:
        self.prices[item] = price

    @lru_cache
    def look_up(self, item: str) -> int:
        return self.prices[item]

    @command
    def total(self, items: list[str]) -> int:
        return sum(map(self.look_up, items))


@found(
    'total.* it returns 3 on one node and 7 on another.* `cached_property`',
    *[('add', 3), ('total',), ('add', 4), ('total',)],
)
@dataclass
class OutdatedTotal:
    prices: list[int] = field(default_factory=list)

    @cached_property
    def _total(self) -> int:
        return sum(self.prices)

    @command
    def add(self, price: int) -> None:
        self.prices.append(price)

    @query
    def total(self) -> int:
        return self._total


@dataclass
class Basket:
    prices: list[int] = field(default_factory=list)

    @cached_property
    def total(self) -> int:
        return sum(self.prices)


@found('due is 3 on one node and 6 on another.* `cached_property`', ('add', 3))
@dataclass
class OutdatedTotalOfARecord:
    basket: Basket = field(default_factory=Basket)
    due: int = 0

    @command
    def add(self, price: int) -> None:
        self.basket.prices.append(price)
        self.due = self.basket.total


# Copies of the object


OPEN, CLOSED = 'open', 'closed for now'


@found('state is .* Use `==`', ('close',), ('toggle',))
@dataclass
class IsForTexts:
    state: str = OPEN

    @command
    def close(self) -> None:
        self.state = CLOSED

    @command
    def toggle(self) -> None:
        self.state = OPEN if self.state is CLOSED else CLOSED


@dataclass(frozen=True)
class Card:
    name: str


@found('cards is .* on a copy of the object', ('play', 'a'), ('play', 'b'))
@dataclass
class IsForRecords:
    cards: list[Card] = field(default_factory=list)
    top: Optional[Card] = None

    @command
    def play(self, name: str) -> None:
        self.cards = [card for card in self.cards if card is not self.top]
        self.top = Card(name)
        self.cards.append(self.top)


NO_CARD = Card('')


@found('it returns True on one node and False on another.* Use `==`', ('clear',), ('is_clear',))
@dataclass
class IsInQuery:
    top: Card = NO_CARD

    @command
    def clear(self) -> None:
        self.top = NO_CARD

    @query
    def is_clear(self) -> bool:
        return self.top is NO_CARD


@found('changes is .* on a copy of the object', ('set', 'a'), ('set', 'b'))
class CountsAssignments:
    changes: int
    value: str

    def __init__(self) -> None:
        self.changes = 0
        self.value = ''

    def __setattr__(self, name: str, value: Any) -> None:
        if name == 'value':
            self.changes += 1
        object.__setattr__(self, name, value)

    @command
    def set(self, value: str) -> None:
        self.value = value


@dataclass(frozen=True, eq=False)
class Seat:
    row: int


@found('is in Theatre.seats and again in Theatre.best', ('build',))
@dataclass
class Theatre:
    """Without `eq`, `==` compares by identity."""

    seats: list[Seat] = field(default_factory=list)
    best: Optional[Seat] = None

    @command
    def build(self) -> None:
        self.best = Seat(1)
        self.seats.append(self.best)


@found('Water.litres contains 0, which would be Decimal', ('add', Decimal(2)), ('reset',))
@dataclass
class Water:
    litres: Decimal = Decimal(0)

    @command
    def add(self, litres: Decimal) -> None:
        self.litres += litres

    @command
    def reset(self) -> None:
        self.litres = 0


@found('is in Depot.parcels and again in Depot.waiting', ('add', 'a'))
@dataclass
class Depot:
    parcels: list[Comment] = field(default_factory=list)
    waiting: list[Comment] = field(default_factory=list)

    @command
    def add(self, name: str) -> None:
        self.parcels.append(Comment(name))
        self.waiting.append(self.parcels[-1])


# Queries, threads and timers


@found('members.* is a query, but has changed groups from {} to', ('members', 'friends'))
@dataclass
class QueryAddsKey:
    groups: dict[str, list[str]] = field(default_factory=dict)

    @query
    def members(self, group: str) -> list[str]:
        return self.groups.setdefault(group, [])


@found(r'top.* is a query, but has changed scores\[0\]', ('add', 1), ('add', 3), ('top',))
@dataclass
class QuerySorts:
    scores: list[int] = field(default_factory=list)

    @command
    def add(self, score: int) -> None:
        self.scores.append(score)

    @query
    def top(self) -> int:
        self.scores.sort(reverse=True)
        return self.scores[0]


@found(r"take.* is a query, but has changed names from \['ann'\] to \[\]", ('take',))
@dataclass
class QueryChangesAndRaises:
    names: list[str] = field(default_factory=lambda: ['ann'])

    @query
    def take(self) -> str:
        raise LookupError(self.names.pop())


@found('a thread or the event loop', ('reserve', 'a1'))
@dataclass
class TimerInCommand:
    taken: set[str] = field(default_factory=set)

    @command
    def reserve(self, seat: str) -> None:
        self.taken.add(seat)
        asyncio.get_running_loop().call_later(60, self.taken.discard, seat)


@found('sleeps for 0.2 s', ('fill',))
@dataclass
class WaitsInCommand:
    """A signal handler that calls `sys.exit` can leave half of the items."""

    items: list[int] = field(default_factory=list)

    @command
    def fill(self) -> None:
        for number in range(200):
            self.items.append(number)
            time.sleep(0.001)


@found('changed after a command had returned. Does it use a thread', ('compute', 3))
@dataclass
class ThreadInCommand:
    values: list[int] = field(default_factory=list)

    def work(self, number: int) -> None:
        time.sleep(0.05)
        self.values.append(number * number)

    @command
    def compute(self, number: int) -> None:
        threading.Thread(target=self.work, args=(number,)).start()


@found('calls another command or query', ('sell', 3))
@dataclass
class IndirectCall:
    left: int = 10

    @command
    def take(self, count: int) -> None:
        self.left -= count

    def serve(self, count: int) -> None:
        self.take(count)

    @command
    def sell(self, count: int) -> None:
        self.serve(count)


@found('sell.* calls another command or query', ('sell', 3))
class DirectCall(IndirectCall):
    @command
    def sell(self, count: int) -> None:
        super().take(count)


@found('is_empty.* calls another command or query', ('is_empty',))
class QueryCallsQuery(IndirectCall):
    @query
    def count(self) -> int:
        return self.left

    @query
    def is_empty(self) -> bool:
        return self.count() == 0


# Refused before the first call


@found('its type must be dict, not defaultdict', ('count', 'a'))
@dataclass
class CountedWords:
    words: dict[str, int] = field(default_factory=lambda: defaultdict(int))

    @command
    def count(self, word: str) -> None:
        self.words[word] += 1


@dataclass
class Account:
    balance: int = 10

    @command
    def deposit(self, amount: int) -> None:
        self.balance += amount


@dataclass
class Store:
    account: Account

    @command
    def buy(self, price: int) -> None:
        self.account.balance -= price


@found('is in SharedPart.account and again in Store.account', ('store.buy', 3))
class SharedPart:
    def __init__(self) -> None:
        self.account = Account()
        self.store = Store(self.account)
