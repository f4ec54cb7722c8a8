"""`python diary.py FOLDER URL PEER…`: a node with rich types, for any release from 3 on."""

import asyncio
import sys
from collections import deque
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from enum import StrEnum
from pathlib import PurePosixPath

import attrs
from msgspec import Struct
from pydantic import BaseModel

from consensual import Cluster, command, context, direct, query


class Kind(StrEnum):
    CALL = 'call'


class Meeting(BaseModel, use_enum_values=True):
    start: datetime
    kind: Kind
    price: Decimal = 0  # type: ignore[assignment]


@attrs.define
class Room:
    seats: int
    area: float


class Labels(Struct, omit_defaults=True):
    weight: float = 0.0
    names: frozenset[str] = frozenset()


@dataclass
class Diary:
    entries: deque[Meeting | PurePosixPath | str] = field(default_factory=deque)
    rooms: list[tuple[Room, Labels]] = field(default_factory=list)

    @command
    def note(self, entry: Meeting | PurePosixPath | str) -> None:
        self.entries.append(entry)

    @command
    def book(self, meeting: Meeting, room: Room, labels: Labels) -> tuple[datetime, Room, Labels]:
        direct(self.note)(meeting)
        context().call_later(3600, self.note, meeting)
        self.entries.append(PurePosixPath('minutes'))
        self.rooms.append((room, labels))
        return meeting.start, room, labels

    @query
    def zones(self) -> list[str]:
        return [str(each.start.tzinfo) for each in self.entries if isinstance(each, Meeting)]


def make_node(folder: str, url: str, *peers: str) -> Cluster[Diary]:
    return Cluster(url, peers=peers, state=Diary(), data=folder, timeout=60, heartbeat=0.3)


async def main() -> None:
    async with make_node(*sys.argv[1:]) as cluster:
        print('ready', flush=True)  # noqa: T201
        await asyncio.to_thread(sys.stdin.read)
        await cluster.node.take_snapshot()


if __name__ == '__main__':
    asyncio.run(main())
