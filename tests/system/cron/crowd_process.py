"""One process of `crowd`: an embedded node with many schedules, and default settings."""

# ruff: noqa: T201 - read by the parent
import asyncio
import logging
import sys
import time
from datetime import UTC, datetime
from functools import partial

from consensual import Cluster
from consensual._host.identity import Host, simulated_host
from consensual.collections import Cron, Schedule
from consensual.collections.cron.plans import find_host


async def job(tenant: int, due: datetime) -> None:
    print('ran', tenant, (find_host().read_clock() - due).total_seconds(), flush=True)


async def observe(cluster: Cluster[Cron], count: int) -> None:
    """Print when all schedules exist, and for how much CPU time the loop delays a timer at most."""
    start, longest, is_complete = time.monotonic(), 0.0, False
    while True:
        before = time.thread_time()
        await asyncio.sleep(0.01)
        if (seconds := time.thread_time() - before) > longest:
            longest = seconds
            print('blocked', seconds, flush=True)
        if not is_complete and len(cluster.state.entries) == count:
            is_complete = True
            print('created', time.monotonic() - start, flush=True)


async def main(count: int, offset: float, folder: str, url: str, *peers: str) -> None:
    def load() -> list[Schedule]:
        return [Schedule(f'tenant {it}', '@hourly', partial(job, it)) for it in range(count)]

    # The wall clock runs at its real speed, but is shifted, so that the run need not wait for long.
    simulated_host.set(Host(url, lambda: datetime.fromtimestamp(time.time() + offset, UTC)))
    async with Cluster(url, peers=peers, state=Cron(), data=folder) as cluster:
        await cluster.state.schedules()  # waits for the first leader
        print('term', cluster.node.status.term, flush=True)
        await asyncio.gather(cluster.state.run(load), observe(cluster, count))


if __name__ == '__main__':
    logging.basicConfig(format='%(levelname)s %(asctime)s %(message)s')
    asyncio.run(main(int(sys.argv[1]), float(sys.argv[2]), *sys.argv[3:]))
