"""A replicated counter on three nodes in one process. It still works after one of them stops.

Each `add` that returns has counted once. One that raises `OutcomeUnknown` may have counted, too.
"""

import asyncio
from dataclasses import dataclass

from consensual import Cluster, command, query

PEERS = ['memory://a', 'memory://b', 'memory://c']


@dataclass
class Counter:
    """The replicated state. Each node has its own copy, and applies the same commands to it."""

    total: int = 0

    @command
    def add(self, amount: int) -> int:
        """Add to the total. Must be deterministic: no clock, no random numbers, no I/O."""
        self.total += amount
        return self.total

    @query
    def read(self) -> int:
        return self.total


async def main() -> None:
    a, b, c = (Cluster(url, peers=PEERS, state=Counter(), data=None) for url in PEERS)
    await asyncio.gather(a.start(), b.start(), c.start())
    await asyncio.gather(a.ready(), b.ready(), c.ready())
    print('added 40, the total is', await b.state.add(40))  # works on any node
    await a.stop()  # the other two are still a majority
    print('added 2, the total is', await c.state.add(2))
    print('the second node reads', await b.state.read())  # includes all completed commands
    await asyncio.gather(b.stop(), c.stop())


asyncio.run(main())
