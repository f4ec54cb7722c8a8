"""A voter or a replica: `python -m benchmarks.workers.replicas_node URL VOTER…`."""

import asyncio
import logging
import sys
import time
from math import inf

from benchmarks.workers import operations
from consensual import Cluster, command, query
from consensual.raft.errors import ConsensualError


class Register:
    count: int = 0
    sent_at: float = 0.0

    @command
    def write(self, sent_at: float) -> None:
        self.count += 1
        self.sent_at = sent_at

    @query
    def read(self) -> tuple[int, float]:
        return self.count, self.sent_at


class Operations:
    def __init__(self, cluster: Cluster[Register]) -> None:
        self._cluster = cluster

    async def is_leader(self) -> bool:
        return self._cluster.node.status.role == 'leader'

    async def count(self) -> int:
        return (await self._cluster.state.read())[0]

    async def write(self, rounds: int, callers: int = 1, pause: float = 0.0) -> dict[str, float]:
        """Return how many writes have failed, and the seconds of CPU time for each write."""
        started, failed = time.process_time(), 0
        for _ in range(rounds):
            failed += sum(await asyncio.gather(*(self._fails() for _ in range(callers))))
            await asyncio.sleep(pause)
        return {'failed': failed, 'cpu': (time.process_time() - started) / (rounds * callers)}

    async def _fails(self) -> bool:
        try:
            await self._cluster.state.write(time.time())
        except ConsensualError:
            return True
        return False

    async def watch(self, first: int, last: int) -> list[float]:
        """Return the seconds from the call of each of these writes until a watch here shows it."""
        delays = []
        async for count, sent_at in self._cluster.watch(self._cluster.state.read):
            if count >= first:
                delays.append(time.time() - sent_at)
            if count >= last:
                break
        return delays


async def main(url: str, *voters: str) -> None:
    logging.disable(logging.WARNING)
    async with Cluster(
        url, peers=voters, state=Register(), data=None, voter=url in voters, verify_every=inf
    ) as cluster:
        await operations.serve(Operations(cluster))


if __name__ == '__main__':
    operations.run(main(*sys.argv[1:]))
