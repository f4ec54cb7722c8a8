"""`python -m benchmarks pause`: how long commands wait while a `Cluster` captures a large state.

One node in memory, without `may_fork`. The objects are dataclasses of four fields. The figures are
the best of several runs, in seconds.
"""

import argparse
import asyncio
import gc
import logging
from collections.abc import Sequence
from dataclasses import dataclass, field
from time import perf_counter, thread_time

import msgspec

from benchmarks.workers.steady import Item, make_items
from consensual import Cluster, command

URL = 'memory://a'


@dataclass
class Shop:
    """The replicated object."""

    items: dict[str, Item] = field(default_factory=dict)

    @command
    def fill(self, first: int, number: int) -> None:
        """Add items."""
        self.items.update(make_items(first, number))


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
    print(
        '\n| objects | a command waits, s | CPU time of that, s | `msgspec.json.encode` alone, s |'
    )
    print('|---:|---:|---:|---:|')
    for number in options.numbers:
        figures = asyncio.run(measure(number, options.repeat))
        print(f'| {number:,} | {" | ".join(f"{each:.2f}" for each in figures)} |')


async def measure(number: int, repeat: int) -> list[float]:
    """Return the columns of the table."""
    runs = []
    async with Cluster(URL, peers=[URL], state=Shop(), data=None, timeout=60) as cluster:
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
            cpu_before = thread_time()
            msgspec.json.encode(cluster.state.items)
            runs.append((waited, cpu, thread_time() - cpu_before))
    return [min(column) for column in zip(*runs, strict=True)]
