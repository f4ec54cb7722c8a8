"""A steady load, and the longest turn of an event loop: what `size` measures in its workers."""

import asyncio
import selectors
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from itertools import count

clock = time.perf_counter

STRIDE = 7919
"""Successive writes change items that are this far apart, so that they are in different pages."""


class SteadyLoad:
    """Submits writes at a constant rate, also while earlier ones are still waiting.

    A latency is counted from the time at which the write was due. So it includes the time in which
    the program was blocked, and could not submit it.

    submit: called with the number of the write; returns when the write is acknowledged.
    """

    def __init__(self, rate: float, submit: Callable[[int], Awaitable[object]]) -> None:
        self._rate = rate
        self._submit = submit
        self._waiting: dict[int, float] = {}  # when they were due
        self._slowest = 0.0
        self._done = self._failed = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self._running = asyncio.create_task(self._run())

    async def _run(self) -> None:
        begin = clock()
        for number in count():
            due = begin + number / self._rate
            if (pause := due - clock()) > 0:
                await asyncio.sleep(pause)
            task = asyncio.create_task(self._write(number, due))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _write(self, number: int, due: float) -> None:
        self._waiting[number] = due
        try:
            await self._submit(number)
            self._done += 1
        except Exception as error:  # noqa: BLE001 - any library
            self._failed += 1
            self.error = repr(error)
        del self._waiting[number]
        self._slowest = max(self._slowest, clock() - due)

    def take_figures(self) -> dict:
        """Return the figures since the last call. Writes that still wait count with their time."""
        now = clock()
        slowest = max([self._slowest, *(now - due for due in self._waiting.values())])
        figures = {'slowest_ms': 1e3 * slowest, 'writes': self._done, 'failed': self._failed}
        if self._failed:
            figures['error'] = self.error
        self._slowest, self._done, self._failed = 0.0, 0, 0
        return figures

    async def stop(self) -> None:
        """End the load, and wait for the writes that were submitted."""
        self._running.cancel()
        await asyncio.wait([self._running, *self._tasks])


class TurnTimer:
    """Measures the longest turn of a loop, in CPU time of its thread.

    began: when the first turn begins, in that time. None if `begin` will be called for it.
    """

    def __init__(self, began: float | None = None) -> None:
        self._began = began
        self._longest = 0.0

    def begin(self) -> None:
        """A turn begins. Call this in the thread of the loop."""
        self._began = time.thread_time()

    def end(self) -> None:
        """The turn ends."""
        if self._began is not None:
            self._longest = max(self._longest, time.thread_time() - self._began)

    def take_ms(self) -> float:
        """Return the milliseconds of the longest turn since the last call."""
        longest, self._longest = self._longest, 0.0
        return 1e3 * longest


class TimedSelector(selectors.DefaultSelector):
    """A selector that measures the turns of an asyncio event loop."""

    def __init__(self, timer: TurnTimer) -> None:
        super().__init__()
        self._timer = timer

    def select(self, timeout: float | None = None) -> list:
        self._timer.end()
        ready = super().select(timeout)
        self._timer.begin()
        return ready


@dataclass
class Item:
    """One of the many objects."""

    name: str
    count: int
    price: float
    tags: list[str] = field(default_factory=list)


def make_items(first: int, number: int) -> dict[str, Item]:
    """Return new items by key."""
    return {
        item_key(index): Item(f'name of item {index}', index, index / 4, [f'tag{index % 10}'])
        for index in range(first, first + number)
    }


def item_key(index: int) -> str:
    """Return the key of an item."""
    return f'item-{index:08}'


def changed_key(write: int, number: int) -> str:
    """Return the key of the item that a write changes, out of `number` items."""
    return item_key(write * STRIDE % number)


class Writer:
    """The operations that the workers of `size` have in common.

    timer: measures the event loop of the node, if that is in this process.
    """

    def __init__(self, timer: TurnTimer | None = None) -> None:
        self.timer = timer
        self.load: SteadyLoad | None = None

    async def write(self, key: str, value: int) -> None:
        """Change one item, and wait until that is acknowledged."""
        raise NotImplementedError

    async def begin_load(self, rate: float, number: int) -> None:
        """Begin to change items, out of `number`, so many times in a second."""
        self.load = SteadyLoad(rate, lambda index: self.write(changed_key(index, number), index))

    async def take_figures(self) -> dict:
        """Return the figures since the last call."""
        return {
            **(self.load.take_figures() if self.load is not None else {}),
            **({'turn_ms': self.timer.take_ms()} if self.timer is not None else {}),
        }
