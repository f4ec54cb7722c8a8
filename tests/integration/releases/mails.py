"""`python -m tests.integration.releases.mails URL`: a node with the earlier version of `Post`."""

import asyncio
import sys
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from pathlib import PurePosixPath
from typing import NamedTuple

from consensual import Cluster, command, query
from consensual.collections import Queue


@dataclass
class Mail:
    to: str


class Size(NamedTuple):
    width: int


@dataclass
class Post:
    mails: Queue[Mail] = field(default_factory=Queue)

    @command
    def stamp(self, mails: dict[str, Mail], urgent: bool = True) -> bool:
        return urgent and bool(mails)

    @command
    def file(self, mails: list[Mail], path: PurePosixPath, urgent: bool = True) -> bool:
        return urgent and bool(mails and path)

    @command
    def delay(self, day: datetime, path: PurePosixPath | None = None) -> datetime:
        return day + timedelta(days=1 if path is None else 2)

    @query
    def zone(self, day: datetime) -> str:
        return str(day.tzinfo)

    @command
    def book(self, at: datetime) -> datetime:
        return at

    @query
    def measure(self, size: Size) -> int:
        return size.width


async def main(url: str) -> None:
    async with Cluster(url, peers=[url], state=Post(), data=None):
        await asyncio.to_thread(sys.stdin.read)


if __name__ == '__main__':
    asyncio.run(main(sys.argv[1]))
