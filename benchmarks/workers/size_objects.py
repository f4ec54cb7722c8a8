"""Worker: a node of a `Cluster` with many dataclasses.

Arguments: URL FOLDER PEER … The garbage collector is off until the objects are there, and then
ignores them. Otherwise it would visit all of them now and then.
"""

import asyncio
import gc
import sys
from dataclasses import dataclass, field

import prometheus_client

import consensual.http.rest.routes
from benchmarks.workers import operations
from benchmarks.workers.steady import Item, TimedSelector, TurnTimer, Writer, make_items
from consensual import Cluster, command

LOADED_EARLY = prometheus_client, consensual.http.rest.routes
"""A node imports these when it starts. That would be the longest turn of its event loop."""

TIMEOUT = 60.0


@dataclass
class Shop:
    """The replicated object."""

    items: dict[str, Item] = field(default_factory=dict)

    @command
    def fill(self, first: int, number: int) -> None:
        """Add items."""
        self.items.update(make_items(first, number))

    @command
    def restock(self, key: str, count: int) -> None:
        """Change one item."""
        self.items[key].count = count


class Member(Writer):
    """The operations of this worker."""

    def __init__(self, cluster: Cluster[Shop], timer: TurnTimer) -> None:
        super().__init__(timer)
        self.cluster = cluster

    async def is_leader(self) -> bool:
        return self.cluster.node.status.role == 'leader'

    async def term(self) -> int:
        return self.cluster.node.term

    async def fill(self, first: int, number: int) -> None:
        await self.cluster.state.fill(first, number)

    async def wait_until_ready(self, number: int) -> bool:
        """Wait until the node has all items; let the garbage collector ignore them."""
        await self.cluster.ready()
        await self.cluster.node.ensure_linearizable(timeout=TIMEOUT)
        gc.freeze()
        gc.enable()
        return len(self.cluster.state.items) == number

    async def write(self, key: str, value: int) -> None:
        await self.cluster.state.restock(key, value)

    async def snapshot(self) -> None:
        await self.cluster.node.take_snapshot()

    async def verify(self) -> str:
        """Compare the states; return '' if all are equal, otherwise the result as text."""
        result = await self.cluster.node.verify()
        return '' if len(result.agreeing) == len(self.cluster.node.status.voters) else str(result)


async def main(url: str, folder: str, peers: list[str], timer: TurnTimer) -> None:
    cluster = Cluster(
        url, peers=[url, *peers], state=Shop(), data=folder, timeout=TIMEOUT, may_fork=True
    )
    await asyncio.sleep(0)
    timer.take_ms()  # without the imports
    await cluster.start()
    await operations.serve(Member(cluster, timer))
    await cluster.stop()


if __name__ == '__main__':
    gc.disable()
    turns = TurnTimer()
    with asyncio.Runner(
        loop_factory=lambda: asyncio.SelectorEventLoop(TimedSelector(turns))
    ) as runner:
        runner.run(main(sys.argv[1], sys.argv[2], sys.argv[3:], turns))
