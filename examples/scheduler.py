"""A periodic job that runs on one node at a time. If that node fails, another one continues.

Each holder of the lock gets a greater token than the one before. The books refuse a lower token
than the last one, because a paused process may not know that it lost the lock.

A run that hangs keeps the lock, so give a real job a timeout. An interrupted run is repeated.
"""

import asyncio
from dataclasses import dataclass, field
from functools import partial

from consensual import Cluster, command

PEERS = ['memory://a', 'memory://b', 'memory://c']


@dataclass
class Books:
    token: int = 0
    lines: list[str] = field(default_factory=lambda: ['opened'])

    @command
    def add(self, token: int, node: str) -> int:
        if token < self.token:  # in a database: `UPDATE … WHERE token <= :token`
            raise PermissionError('another node has the lock')
        self.token = token
        self.lines.append(f'run {len(self.lines)} by {node}')
        return len(self.lines)


async def add_line(cluster: Cluster[Books], token: int) -> None:
    if await cluster.state.add(token, cluster.node.url.host) == 3:
        await cluster.node.stop()  # this node fails, and never ends its second run
        await asyncio.Event().wait()


async def main() -> None:
    a, b, c = (Cluster(url, peers=PEERS, state=Books(), data=None) for url in PEERS)
    await asyncio.gather(a.start(), b.start(), c.start())
    calls = []
    for cluster in (a, b):  # normally, each runs in its own process
        call = cluster.run_exclusively('books', partial(add_line, cluster), every=0.1, ttl=1)
        calls.append(asyncio.create_task(call))
        await asyncio.sleep(0.1)
    while len(b.state.lines) < 6:
        await asyncio.sleep(0.1)
    calls[1].cancel()
    await asyncio.gather(*calls, return_exceptions=True)
    print(*b.state.lines, sep='\n')
    await asyncio.gather(a.stop(), b.stop(), c.stop())


asyncio.run(main())
