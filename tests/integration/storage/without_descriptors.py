"""A program whose node writes, takes snapshots and stops while it has no free file descriptor.

Arguments: a directory, and `node` or `cluster`. It fails if the node fails, or loses a value.
It imports little, because a module that the library imports lazily needs a descriptor, too.
"""

import asyncio
import os
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

from yarl import URL

from consensual import Cluster, Node
from consensual.collections import Dict
from consensual.raft import communication
from consensual.storage import SQLiteStorage
from tests.support.ledger import Ledger

ADDRESS = 'memory://a'
VALUES = [f'{number:02}' * 100_000 for number in range(60)]


def take_descriptors(taken):
    with suppress(OSError):
        for _ in range(1000):
            taken.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        sys.exit('the limit on descriptors is too high')


async def write(node, add, taken):
    for number, value in enumerate(VALUES):
        take_descriptors(taken)
        await add(value)
        if number % 20 == 15:
            await node.take_snapshot()
    await node.operations.verify()
    node.problems()
    take_descriptors(taken)


async def use_node(directory):
    def make():
        return Node.from_url(
            URL(ADDRESS),
            sender=communication.Sender([], {}),
            state_machine=Ledger(),
            storage=SQLiteStorage(directory / 'node.db'),
            peers=[ADDRESS],
        )

    with ExitStack() as taken:
        async with make() as node:
            await write(node, lambda value: node.execute('add', value, timeout=60), taken)
    assert node.status.failure is None
    async with make() as node:
        return await node.query('entries', timeout=60)


async def use_cluster(directory):
    def make():
        return Cluster(ADDRESS, peers=[ADDRESS], state=Dict[str, str](), data=directory, timeout=60)

    with ExitStack() as taken:
        async with make() as cluster:
            await write(cluster.node, lambda value: cluster.state.set(value[:2], value), taken)
    assert cluster.node.status.failure is None
    async with make() as cluster:
        return [await cluster.state.get(value[:2]) for value in VALUES]


if __name__ == '__main__':
    use = use_node if sys.argv[2] == 'node' else use_cluster
    assert asyncio.run(use(Path(sys.argv[1]))) == VALUES
