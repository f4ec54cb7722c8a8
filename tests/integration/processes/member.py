"""`python -m tests.integration.processes.member URL DIRECTORY PEER...`: an embedded counter.

SIGTERM makes it leave its cluster, and SIGINT only stops it. SIGUSR1 adds one to the counter.
"""

# ruff: noqa: T201 - a program that prints
import asyncio
import signal
import sys

from consensual import Cluster, retry_temporary
from consensual.collections import Counter


async def main(url, directory, *peers):
    signals = asyncio.Queue()
    for number in signal.SIGTERM, signal.SIGINT, signal.SIGUSR1:
        asyncio.get_running_loop().add_signal_handler(number, signals.put_nowait, number)
    async with Cluster(url, peers=peers, state=Counter(), data=directory, timeout=60) as cluster:
        print('is ready', flush=True)
        while (number := await signals.get()) == signal.SIGUSR1:
            count = await retry_temporary(cluster.state.add)
            print(f'counted {count} with {len(cluster.node.status.voters)} voters', flush=True)
        if number == signal.SIGTERM:
            await cluster.node.operations.leave()


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))
