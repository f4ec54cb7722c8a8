"""Worker: threads that use kazoo's `LockingQueue` on one ZooKeeper server. Argument: HOST:PORT."""

import asyncio
import logging
import sys
from concurrent.futures import ThreadPoolExecutor
from time import monotonic

from kazoo.client import KazooClient
from kazoo.recipe.queue import LockingQueue

from benchmarks.workers import load, operations

PATH = '/jobs'
TIMEOUT = 45.0


def repeat(queues: list[LockingQueue], seconds: float) -> dict:
    """Run a thread for each queue; return the number of jobs, and when they began and ended."""
    for queue in queues:
        len(queue)  # creates the paths, before the time counts
    begin, value = monotonic(), load.VALUE.encode()

    def work(queue: LockingQueue) -> int:
        count = 0
        while monotonic() < begin + seconds:
            queue.put(value)
            if queue.get(TIMEOUT) != value or not queue.consume():
                raise SystemExit('a worker got no job, or has lost it')
            count += 1
        return count

    with ThreadPoolExecutor(len(queues)) as threads:
        count = sum(threads.map(work, queues))
    return {'count': count, 'begin': begin, 'end': monotonic()}


class Operations:
    """The operations block the event loop, which has nothing else to do."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.clients: list[KazooClient] = []

    async def connect(self, number: int = 1) -> None:
        """Return when there are at least that many sessions."""
        for _ in range(number - len(self.clients)):
            retry = {'max_tries': -1, 'max_delay': 0.5}  # the servers may still be starting
            self.clients.append(KazooClient(self.address, timeout=30, connection_retry=retry))
            self.clients[-1].start(TIMEOUT)

    async def work(self, callers: int, seconds: float, *, shares_session: bool) -> dict:
        """Let each caller add a job, take one and finish it, again and again.

        shares_session: all callers use one `KazooClient`; otherwise each has its own.
        """
        await self.connect(1 if shares_session else callers)
        clients = self.clients[:1] * callers if shares_session else self.clients[:callers]
        return repeat([LockingQueue(client, PATH) for client in clients], seconds)

    async def warm_up(self, callers: int, seconds: float) -> dict:
        """Like `work`, but with a queue for each caller, so that the server gets many requests."""
        paths = [f'/warm-up/{self.address}/{number}' for number in range(callers)]
        return repeat([LockingQueue(self.clients[0], path) for path in paths], seconds)

    async def count_jobs(self) -> int:
        self.clients[0].sync(PATH)
        return len(LockingQueue(self.clients[0], PATH))


if __name__ == '__main__':
    logging.getLogger('kazoo').setLevel(logging.ERROR)  # it warns of each attempt to connect
    asyncio.run(operations.serve(Operations(sys.argv[1])))
