"""One process of the experiment: a node (n0), a `Client` (a0) or a `BlockingClient` (b0).

It works until the file `stop` exists, and then stays open until its standard input ends.
"""

import asyncio
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import msgspec

from consensual import BlockingClient, Client, Cluster
from tests.soak.journal import Activity, Journal
from tests.soak.workload import CAPACITIES, TOPICS, Calls, News, Worker, World

KINDS = [kind for topic in TOPICS for kind in topic]
BULK_SIZE = 100
PAUSE = 1.0


class Program:
    def __init__(self, folder: str, name: str, life: str, seed: str, *urls: str) -> None:
        self.folder, self.name, self.urls = Path(folder), name, urls
        self.random = Random(f'{seed} {name} {life}')
        self.done = self.folder / f'{name}.done'
        path = self.folder / f'{name}.{life}.journal'
        self.file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self.journal = Journal(name, int(life), self.write, time.monotonic)

    def write(self, activity: Activity) -> None:
        os.write(self.file, msgspec.json.encode(activity) + b'\n')

    def goes_on(self) -> bool:
        return not (self.folder / 'stop').exists()

    async def run_node(self) -> None:
        url, data = self.urls[int(self.name[1])], self.folder / self.name
        async with Cluster(url, peers=self.urls, state=World(), data=data) as cluster:
            while not (self.folder / 'compare').exists():
                if self.random.random() < 0.01:
                    await cluster.node.take_snapshot()
                await asyncio.sleep(0.2)
            await cluster.node.ensure_linearizable(timeout=60)
            replica = [cluster.state.counter.value, cluster.state.ledger.data]
            self.done.with_suffix('.replica').write_bytes(msgspec.json.encode(replica))
            self.done.touch()
            await asyncio.Event().wait()

    async def run_client(self) -> None:
        async with Client(self.urls) as client:
            world = client.object(World)
            worker = Worker(client, world, self.journal, self.random, News(), BULK_SIZE)
            await worker.run(KINDS, self.goes_on, PAUSE)
            self.done.touch()
            await asyncio.Event().wait()

    def run_blocking_client(self) -> None:
        kinds = [kind for kind in KINDS if kind not in ('job', 'watch')]  # they need a cancellation
        with BlockingClient(self.urls) as client, ThreadPoolExecutor(len(kinds)) as threads:
            calls = Calls(
                client, client.object(World), self.journal, self.random, News(), BULK_SIZE
            )
            list(threads.map(lambda kind: self.repeat(calls, kind), kinds))
            self.done.touch()
            threading.Event().wait()

    def repeat(self, calls: Calls, kind: str) -> None:
        while self.goes_on():
            with self.journal.call(kind) as activity:
                if kind in CAPACITIES:
                    with calls.make(activity) as held, self.journal.body(activity, held):
                        time.sleep(calls.sample_work())
                elif kind == 'bulk':
                    with calls.bulk(activity) as call:
                        for outcome in call:
                            activity.results += (outcome.result(),)
                else:
                    activity.value = calls.make(activity)
            time.sleep(self.random.random() * PAUSE)


def end_with_parent() -> None:
    os.read(0, 1)
    os._exit(0)


if __name__ == '__main__':
    threading.Thread(target=end_with_parent, daemon=True).start()
    program = Program(*sys.argv[1:])
    match program.name[0]:
        case 'n':
            asyncio.run(program.run_node())
        case 'a':
            asyncio.run(program.run_client())
        case _:
            program.run_blocking_client()
