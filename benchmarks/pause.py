"""`python -m benchmarks pause`: how long commands wait while a `Cluster` captures a large state.

One node in memory, without `may_fork`. The objects have four fields: plain dataclasses, dataclasses
with a `Path`, and models of Pydantic if that is installed. The best of several runs counts.
"""

import argparse
import asyncio
import gc
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from time import perf_counter, thread_time
from typing import Any

from benchmarks.workers.steady import Item, make_items
from consensual import Cluster, command

URL = 'memory://a'


@dataclass
class File:
    """An `Item` with a path for its name."""

    name: Path
    count: int
    price: float
    tags: list[str]


def find_kinds() -> dict[str, tuple[type, Callable[[Item], Any]]]:
    """Return each class of objects by its label, with a function that makes one from an item."""
    kinds: dict[str, tuple[type, Callable[[Item], Any]]] = {
        'dataclass': (Item, lambda item: item),
        'with a `Path`': (File, lambda it: File(Path(it.name), it.count, it.price, it.tags)),
    }
    with suppress(ImportError):
        from pydantic import BaseModel  # noqa: PLC0415 - optional

        class Model(BaseModel):
            name: str
            count: int
            price: float
            tags: list[str]

        kinds['Pydantic'] = Model, lambda item: Model.model_validate(item, from_attributes=True)
    return kinds


def make_shop(cls: Any, convert: Callable[[Item], Any]) -> Any:
    """Return the replicated object."""

    @dataclass
    class Shop:
        items: dict[str, cls] = field(default_factory=dict)

        @command
        def fill(self, first: int, number: int) -> None:
            self.items.update((key, convert(it)) for key, it in make_items(first, number).items())

    return Shop()


def main(arguments: Sequence[str]) -> None:
    """Run the benchmark and print a table."""
    parser = argparse.ArgumentParser(prog='python -m benchmarks pause', description=__doc__)
    parser.add_argument(
        '--numbers',
        type=int,
        nargs='+',
        default=[100_000, 1_000_000],
        metavar='N',
        help='numbers of objects; default: 100000 1000000',
    )
    parser.add_argument('--repeat', type=int, default=3, help='number of runs; default 3')
    options = parser.parse_args(arguments)
    logging.disable(logging.WARNING)
    print('\n| objects | kind | a command waits, s | CPU time of that, s | per object, µs |')
    print('|---:|---|---:|---:|---:|')
    for number in options.numbers:
        for label, kind in find_kinds().items():
            waited, cpu = asyncio.run(measure(make_shop(*kind), number, options.repeat))
            print(f'| {number:,} | {label} | {waited:.2f} | {cpu:.2f} | {cpu / number * 1e6:.1f} |')
            gc.unfreeze()


async def measure(shop: Any, number: int, repeat: int) -> list[float]:
    """Return the seconds for which a command waits, and their CPU time."""
    runs = []
    async with Cluster(URL, peers=[URL], state=shop, data=None, timeout=60) as cluster:
        for first in range(0, number, 10_000):
            await cluster.state.fill(first, min(10_000, number - first))
        gc.collect()
        gc.freeze()
        for _ in range(repeat):
            began_at, cpu_before = perf_counter(), thread_time()
            taking = asyncio.create_task(cluster.node.take_snapshot())
            await asyncio.sleep(0)
            await cluster.state.fill(0, 0)
            waited, cpu = perf_counter() - began_at, thread_time() - cpu_before
            await taking
            runs.append((waited, cpu))
    return [min(column) for column in zip(*runs, strict=True)]
