"""A job that schedules its successor: each poll of a feed decides when the next one is due."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from consensual import command, direct
from consensual.collections import Queue


@dataclass
class Feed:
    last: int = 0
    polls: Queue[int] = field(default_factory=Queue[int])

    @command
    def put_once(self, number: int, delay: float) -> None:
        if number > self.last:
            direct(self.polls.put)(number, delay=delay)
            self.last = number


async def follow(feed: Feed, fetch: Callable[[], Awaitable[bool]]) -> None:
    async def poll(number: int) -> None:
        has_news = await fetch()
        await feed.put_once(number + 1, delay=60 if has_news else 600)

    await feed.put_once(1, delay=0)
    await feed.polls.work(poll)
