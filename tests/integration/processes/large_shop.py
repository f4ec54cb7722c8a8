"""Three nodes with a large replicated object, of which the first takes one snapshot after another.

Arguments: the folder; `fork` or `slices`; `kill` or `full disk`, which is what ends the program.

The other nodes take no snapshots, so after a restart they apply their whole logs. The program
prints how many items it has, and how many nodes have the same state. When a snapshot is stored and
the next one is being taken, it prints the ids of the processes that copy the state. With `full
disk`, it prints the error of that snapshot instead.
"""

import asyncio
import os
import resource
import sys
from dataclasses import dataclass, field
from pathlib import Path

from consensual import Cluster, command, query
from consensual.raft.driver.apply import capture
from consensual.raft.errors import ConsensualError

NUMBER = 30_000
URLS = 'memory://a', 'memory://b', 'memory://c'


@dataclass
class Item:
    name: str
    count: int


@dataclass
class Stock:
    items: dict[str, Item] = field(default_factory=dict)


@dataclass
class Shop:
    stock: Stock = field(default_factory=Stock)

    @command
    def fill(self, first: int, number: int) -> None:
        for index in range(first, first + number):
            self.stock.items[str(index)] = Item(f'item {index}', index)

    @command
    def sell(self) -> None:
        self.stock.items['0'].count -= 1

    @query
    def count(self) -> int:
        return len(self.stock.items)


def children() -> list[str]:
    return Path(f'/proc/self/task/{os.getpid()}/children').read_text().split()


async def main(folder: str, way: str, end: str) -> None:
    clusters = [
        Cluster(
            url,
            peers=URLS,
            state=Shop(),
            data=Path(folder, url[-1]),
            timeout=60,
            may_fork=way == 'fork',
        )
        for url in URLS
    ]
    await asyncio.gather(*(cluster.start() for cluster in clusters))
    await asyncio.gather(*(cluster.ready() for cluster in clusters))
    shop, node = clusters[0].state, clusters[0].node
    for first in range(await shop.count(), NUMBER, 1000):
        await shop.fill(first, 1000)
    print(await shop.count(), len((await node.verify()).agreeing), flush=True)  # noqa: T201
    await shop.sell()
    await node.take_snapshot()
    await shop.sell()
    if end == 'full disk':
        resource.setrlimit(resource.RLIMIT_FSIZE, (1, 1))
        try:
            await node.take_snapshot()
        except ConsensualError as error:
            print(type(error).__name__, flush=True)  # noqa: T201
        os._exit(0)
    while True:
        taking = asyncio.create_task(node.take_snapshot())
        while not taking.done():
            await asyncio.sleep(0)
            if way == 'slices' or children():
                print(*children(), flush=True)  # noqa: T201
        await shop.sell()


if __name__ == '__main__':
    capture.SLICE_TIME = 0.0  # type: ignore[attr-defined]  # the state is large on any machine
    asyncio.run(main(*sys.argv[1:]))
