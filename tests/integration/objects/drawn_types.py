"""The classes in drawn annotations, and a program that replicates values of them.

Annotations and values are Python expressions, so that each process can make its own objects:

    python -m tests.integration.objects.drawn_types write|read FOLDER
"""

# ruff: noqa: F401 - the expressions use the imported names

import asyncio
import json
import os
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from ipaddress import IPv4Address, IPv6Address, IPv6Network
from math import inf
from pathlib import Path
from typing import (
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    Optional,
    Self,
    TypedDict,
    TypeVar,
    Union,
)
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import pydantic
from msgspec import UNSET, Meta, Struct, UnsetType
from pydantic import BaseModel, GetPydanticSchema

from consensual import Cluster, Conversion, register_type
from tests.support.objects.holders import Replica, exactly, make_holder

T = TypeVar('T')

PEERS = ['memory://a', 'memory://b', 'memory://c']

register_type(Fraction, Conversion(str, dump=str, load=Fraction))


class Alien:
    """Fits to no annotation."""


class Colour(Enum):
    RED = 'red'


@dataclass(frozen=True)
class Box(Generic[T]):
    item: T


@dataclass(frozen=True)
class Twin(Generic[T]):
    """Has the same fields as `Box`."""

    item: T


@dataclass
class Checked(Generic[T]):
    item: T
    count: int = 0

    def __post_init__(self) -> None:
        assert self.count >= 0


class Packed(Struct, Generic[T], array_like=True, tag=True):
    item: T


class Pair(NamedTuple, Generic[T]):
    item: T
    count: int = 0


class Entry(TypedDict, Generic[T]):
    item: T


class Model(BaseModel, Generic[T]):
    item: Annotated[T, GetPydanticSchema(lambda _, find: find(Any))]  # Pydantic refuses some types
    count: int = 0


BERLIN = ZoneInfo('Europe/Berlin')


class Channel(str, Enum):  # noqa: UP042 - as most applications have it
    MAIL = 'mail'
    SMS = 'sms'


class SparseSet(Struct, omit_defaults=True, rename='upper'):
    tags: set[int] = set()
    price: float = 0
    note: str = None  # type: ignore[assignment]
    size: int | UnsetType = UNSET


@attrs.define
class Private:
    size: int
    name: str = ''
    _uses: int = 0
    _origin: Any = attrs.field(init=False, factory=lambda: (0, 0))


@dataclass
class Loose:
    note: str = None  # type: ignore[assignment]
    tags: Sequence[str] = ()
    limit: float = inf
    channel: Channel = Channel.MAIL


@dataclass
class Priced(Generic[T]):
    price: Decimal = 0  # type: ignore[assignment]
    weight: T = 0  # type: ignore[assignment]


@dataclass(eq=False)
class Unequal:
    name: str


@dataclass
class Converting:
    numbers: list[int]

    def __post_init__(self) -> None:
        self.numbers = tuple(self.numbers)  # type: ignore[assignment]


@dataclass
class Counting:
    count: int

    def __post_init__(self) -> None:
        self.count += 1


@pydantic.dataclasses.dataclass
class Validated:
    count: int = pydantic.Field(gt=0)
    notes: list[str] = pydantic.Field(default_factory=list)


class Values(BaseModel, use_enum_values=True):
    channel: Channel = Channel.MAIL
    colours: dict[Colour, list[Colour]] | None = None


class LooseModel(BaseModel):
    note: str = None  # type: ignore[assignment]
    tags: Sequence[str] = ()


class Thread(BaseModel):
    channel: Literal[Channel.MAIL] = Channel.MAIL
    replies: list[Self] = []


@dataclass
class Chain:
    next: Optional[Self] = None


@dataclass(order=True)
class Ranked:
    rank: int
    item: Any = field(compare=False)
    box: Optional[Box[int]] = field(default=None, compare=False)


@dataclass(frozen=True)
class LargerBox(Box[int]):
    more: int = 0


def evaluate(expression: str) -> Any:
    return eval(expression)  # noqa: S307


async def replicate(folder: Path, *, is_writing: bool) -> None:
    """Add the values, half of them after a snapshot. Assert that all nodes have them exactly."""
    cases: list[tuple[str, list[str]]] = json.loads((folder / 'cases.json').read_text())
    names = [f'part{number}' for number in range(len(cases))]
    state = make_dataclass('State', names)
    nodes = [
        Cluster(
            url,
            peers=PEERS,
            state=state(*(make_holder(evaluate(annotation)) for annotation, _ in cases)),
            data=folder / url[-1],
            timeout=60,
            heartbeat=0.5,
        )
        for url in PEERS
    ]
    async with AsyncExitStack() as stack:
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        for half in (slice(None, 1), slice(1, None)) if is_writing else ():
            parts = (getattr(nodes[0].state, name) for name in names)
            await asyncio.gather(*map(add, parts, (values[half] for _, values in cases)))
            if half.start is None:
                await nodes[0].node.take_snapshot()
                await nodes[1].node.take_snapshot()  # the third node keeps its whole log
        assert len((await nodes[0].verify()).agreeing) == 3
        for node in nodes:
            for name, (annotation, values) in zip(names, cases, strict=True):
                part, expected = getattr(node.state, name), exactly([*map(evaluate, values)])
                assert exactly(await part.get()) == expected, (annotation, values)
                assert exactly(part.values) == expected, (annotation, values)
        print_snapshots(folder)
        sys.stdout.flush()
        os._exit(0)  # a clean stop would take a snapshot, and leave nothing to replay


async def add(part: Any, values: list[str]) -> None:
    for value in values:
        assert exactly(await part.add(evaluate(value))) == exactly(evaluate(value)), value


def print_snapshots(folder: Path) -> None:
    for annotation, values in json.loads((folder / 'cases.json').read_text()):
        replica = Replica(evaluate(annotation))
        replica.state.values += map(evaluate, values)
        print(replica.capture())  # noqa: T201


if __name__ == '__main__':
    asyncio.run(replicate(Path(sys.argv[2]), is_writing=sys.argv[1] == 'write'))
