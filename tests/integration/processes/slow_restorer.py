"""`python -m tests.integration.processes.slow_restorer URL FILE`: a node with a counter.

Its `restore` blocks the event loop for three seconds, and it takes snapshots often.
"""

# ruff: noqa: T201 - a program that prints
import asyncio
import sys
import time

from consensual import Node, http
from consensual.storage import SQLiteStorage


class Counter:
    def __init__(self):
        self.count = 0
        self.processors = {'add': self.add}

    def add(self, _):
        self.count += 1

    def reset(self):
        self.count = 0

    def snapshot(self):
        return self.count

    def restore(self, count):
        print('is restoring', flush=True)
        time.sleep(3)
        self.count = count


async def main(url, file):
    node = Node.from_url(
        url,
        sender=http.Sender(url),
        state_machine=Counter(),
        storage=SQLiteStorage(file),
        heartbeat=0.2,
        snapshot_every=20,
    )
    async with http.Receiver(node), node:
        print('is running', flush=True)
        await asyncio.Event().wait()


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))
