"""Replicated objects as programmers write them who have not read the rules.

Each class has commands that do not do the same on every node, or after a restart. `CASES` has calls
that show it, and what `check_commands` has to say about it. This module has commands that depend on
their host or process, and `careless_state` those that depend on earlier calls.
"""
# ruff: noqa: DTZ006, DTZ011, RUF009

import os
import secrets
import socket
import time
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

from consensual import command

CASES: list[tuple[type, list[tuple[Any, ...]], str]] = []


def found(message: str, *calls: tuple[Any, ...]) -> Any:
    """Decorator: `check_commands` finds the fault of the class by these calls."""

    def add(type_: type) -> type:
        CASES.append((type_, [*calls], message))
        return type_

    return add


# Clocks, hosts and random values


@found(
    r"members\['ann'\] is .* calls date.today\(\) in careless", ('join', 'ann', date(1990, 5, 17))
)
@dataclass
class AgeOfMembers:
    members: dict[str, int] = field(default_factory=dict)

    @command
    def join(self, name: str, born: date) -> None:
        self.members[name] = (date.today() - born).days // 365


@found(r"last is '2.*calls datetime.now\(\)", ('create',))
@dataclass
class YearInInvoiceNumber:
    last: str = ''

    @command
    def create(self) -> None:
        self.last = f'{datetime.now(UTC):%Y}-1'


@found(r'calls time\(\) in careless', ('put', 'a', 2_000_000_000), ('expire',))
@dataclass
class Expiry:
    data: dict[str, int] = field(default_factory=dict)

    @command
    def put(self, key: str, until: int) -> None:
        self.data[key] = until

    @command
    def expire(self) -> None:
        self.data = {key: until for key, until in self.data.items() if until > time.time()}


@found(r'it returns .* calls perf_counter\(\)', ('build', 100))
@dataclass
class MeasuresItself:
    words: int = 0

    @command
    def build(self, words: int) -> float:
        begin = time.perf_counter()
        self.words = sum(range(words))
        return time.perf_counter() - begin


@found('uses the time zone of the host', ('call', 1_700_000_000.0))
@dataclass
class OpeningHours:
    missed: int = 0

    @command
    def call(self, at: float) -> None:
        self.missed += not 8 <= datetime.fromtimestamp(at).hour < 18


@found('uses the name of the host', ('log', 'x'))
@dataclass
class HostInLines:
    lines: list[str] = field(default_factory=list)

    @command
    def log(self, text: str) -> None:
        self.lines.append(f'{socket.gethostname()} {text}')


@found('uses an environment variable', ('greet',))
@dataclass
class Greeting:
    text: str = ''

    @command
    def greet(self) -> None:
        self.text = f'hello {os.environ.get("USER", "guest")}'


@found('raises FileNotFoundError on another. It uses files', ('read',))
@dataclass
class FileBesideTheProgram:
    length: int = 0

    @command
    def read(self) -> None:
        self.length = len(Path('pyproject.toml').read_text(encoding='utf-8'))


@found('let the caller generate', ('login', 'ann'))
@dataclass
class Sessions:
    tokens: dict[str, str] = field(default_factory=dict)

    @command
    def login(self, name: str) -> None:
        self.tokens[name] = secrets.token_hex(4)


@found('behaves differently on each call', ('lock',))
@dataclass
class ProcessAsOwner:
    owner: int = 0

    @command
    def lock(self) -> None:
        self.owner = os.getpid()


class Token:
    pass


@found(r'address in the default repr', ('issue',))
@dataclass
class TextOfAnObject:
    issued: str = ''

    @command
    def issue(self) -> None:
        self.issued = str(Token())


TODAY = date.today()


@found('global variable TODAY in .* when it imports the module', ('add', 'milk'))
@dataclass
class DateOfTheImport:
    food: dict[str, date] = field(default_factory=dict)

    @command
    def add(self, name: str) -> None:
        self.food[name] = TODAY + timedelta(days=7)


@dataclass
class Comment:
    text: str
    at: date = date.today()


@found('the default of Comment.at: each process computes a different value', ('add', 'hi'))
@dataclass
class DefaultOfTheImport:
    comments: list[Comment] = field(default_factory=list)

    @command
    def add(self, text: str) -> None:
        self.comments.append(Comment(text))


@dataclass
class Parcel:
    name: str
    id: UUID = field(default_factory=uuid4)


@found(r"parcels\[0\]\['id'\] is .* calls urandom\(\) in careless_classes", ('add', 'tea'))
@dataclass
class CommandMakesId:
    parcels: list[Parcel] = field(default_factory=list)

    @command
    def add(self, name: str) -> None:
        self.parcels.append(Parcel(name))


# The order of sets, and `python -O`


@found('Does it use the order of a set', ('tag', ['red', 'green', 'blue', 'black']))
@dataclass
class TagsInOneText:
    text: str = ''

    @command
    def tag(self, tags: list[str]) -> None:
        self.text = ', '.join({tag.lower() for tag in tags})


@found('counts is .* the order of a set', ('merge', ['a', 'b', 'c'], ['d', 'e', 'f']))
@dataclass
class DictFromSet:
    counts: dict[str, int] = field(default_factory=dict)

    @command
    def merge(self, one: list[str], other: list[str]) -> None:
        self.counts = {name: one.count(name) for name in {*one, *other}}


@found(r'`hash\(\)`, .* differ', ('shorten', 'https://example.org/a'))
@dataclass
class HashAsKey:
    links: dict[str, str] = field(default_factory=dict)

    @command
    def shorten(self, url: str) -> None:
        self.links[f'{hash(url):x}'] = url


@found('order of a set', ('free', [40, 8, 1, 16]), ('take',), ('take',))
@dataclass
class PopFromSetOfNumbers:
    """Its order is the same in each process, but not in a copy: the set was larger before."""

    ports: set[int] = field(default_factory=lambda: {*range(100, 160)})

    @command
    def free(self, ports: list[int]) -> None:
        self.ports -= {*range(100, 160)}
        self.ports |= {*ports}

    @command
    def take(self) -> int:
        return self.ports.pop()


@found('raises AssertionError .* `python -O`', ('pay', 5), ('pay', 50))
@dataclass
class Purse:
    cash: int = 10

    @command
    def pay(self, amount: int) -> None:
        assert amount <= self.cash
        self.cash -= amount
