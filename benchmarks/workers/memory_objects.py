"""Worker: like `memory_node`, but the commands are methods of a replicated object."""

import asyncio
import sys
from dataclasses import dataclass

from benchmarks.workers import load
from consensual import Cluster, command

PEERS = ['memory://a', 'memory://b', 'memory://c']


@dataclass
class Counter:
    """Counts its commands."""

    applied: int = 0

    @command
    def put(self, index: int) -> None:  # noqa: ARG002 - the same parameter as in the other worker
        """Count this command."""
        self.applied += 1


async def main(mode: str, number: int) -> None:
    """Measure a cluster of three nodes in this process."""
    clusters = [Cluster(url, peers=PEERS, state=Counter(), data=None, timeout=60) for url in PEERS]
    await asyncio.gather(*(cluster.start() for cluster in clusters))
    await asyncio.gather(*(cluster.ready() for cluster in clusters))
    leader = next(each for each in clusters if each.node.status.role == 'leader')
    await load.run('closed64', load.WARM_UP, leader.state.put)
    figures = await load.run(mode, number, leader.state.put)
    for cluster in clusters:
        await cluster.node.ensure_linearizable()
    counts = [cluster.state.applied for cluster in clusters]
    figures['applied_everywhere'] = counts == [load.WARM_UP + number] * len(clusters)
    for cluster in clusters:
        await cluster.stop()
    load.report(figures)


if __name__ == '__main__':
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
