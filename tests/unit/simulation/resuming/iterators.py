"""The table of iterators, and a reader that cancels their steps. See `calls` for `at`."""

import asyncio
import math
from collections.abc import Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial

from consensual import NoLeader, with_timeout
from consensual.collections import Counter


def draw_patience(random):
    """Return seconds from 1 ms to 1 s, so that a cancellation can hit each phase of a call."""
    return 10 ** random.uniform(-3, 0)


class Reader:
    """Reads one iterator, with a random timeout for each step. `seen` must equal `expected`."""

    def __init__(self, random):
        self.seen = []
        self.expected = []
        self._random = random

    async def read(self, items, convert=lambda item: item):
        """Return only if the iterator ends."""
        while True:
            with suppress(TimeoutError, NoLeader):  # an outage does not end the iterator
                async with asyncio.timeout(draw_patience(self._random)):
                    async for item in items:
                        self.seen.append(convert(item))
                    return


@dataclass
class IteratorRow:
    """A kind of iterator. See `Row` for the other fields.

    read: gets `at` and a `Reader`, and passes the iterator to that reader.
    write: gets `at` and the next of the numbers 1, 2, 3, and makes the iterator yield that number.
    """

    name: str
    read: Callable
    write: Callable
    part: Callable | None = None
    needs_store: bool = False


async def read_counter(at, reader, timeout):
    reader.expected.append(0)
    await reader.read(at.handle.watch(with_timeout(at.part.get, timeout)))


async def read_key(at, reader):
    reader.expected.append(None)
    async with aclosing(at.handle.watch_query('get', {'key': at.name})) as results:
        await reader.read(results, lambda item: item and item['value'])


async def read_changes(at, reader):
    await reader.read(at.handle.watch(at.name), lambda change: change.value)


async def read_statuses(node, reader):
    """Expect what a second watch yields, whose steps are never cancelled."""

    async def read_patiently():
        async for status in node.watch():
            reader.expected.append(status)

    patient = asyncio.create_task(read_patiently())
    try:
        await reader.read(node.watch())
    finally:
        patient.cancel()


def put_key(at, number):
    return at.handle.execute('put', {'key': at.name, 'value': number})


ITERATORS = [
    *(
        IteratorRow(
            f'steps of watch(with_timeout(query, {timeout}))',
            partial(read_counter, timeout=timeout),
            lambda at, _: at.part.add(1),
            part=Counter,
        )
        for timeout in (None, math.inf)
    ),
    IteratorRow('steps of watch_query', read_key, put_key, needs_store=True),
    IteratorRow('steps of watch(prefix)', read_changes, put_key, needs_store=True),
]
