"""Worker: a node that holds a lease, and has a slow command. Arguments: FOLDER URL PEER …."""

import asyncio
import sys
import time
from dataclasses import dataclass

from benchmarks.workers import operations
from consensual import Client, Cluster, command

COST = 0.005


@dataclass
class Work:
    done: int = 0

    @command
    def do(self) -> int:
        time.sleep(COST)  # blocks the loop as computing does, and needs no core for each node
        self.done += 1
        return self.done

    @command
    def count(self) -> int:
        self.done += 1
        return self.done


async def hold_lease(handle: Cluster[Work] | Client) -> None:
    """Hold a lease until it is lost."""
    async with handle.lease():
        await asyncio.Event().wait()


class Member:
    def __init__(self, cluster: Cluster[Work]) -> None:
        self.cluster = cluster
        self.holder = asyncio.create_task(hold_lease(cluster))

    async def is_leader(self) -> bool:
        return self.cluster.node.status.role == 'leader'

    async def has_lost_lease(self) -> bool:
        return self.holder.done()


async def main(folder: str, url: str, *peers: str) -> None:
    async with Cluster(url, peers=peers, state=Work(), data=folder) as cluster:
        await operations.serve(Member(cluster))


if __name__ == '__main__':
    operations.run(main(*sys.argv[1:]))
