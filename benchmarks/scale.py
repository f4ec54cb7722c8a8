"""scale: a `Store` of three nodes with many queues, jobs, expiring keys and worker slots.

The full size is 1,000 queues, 500,000 jobs, 1,000,000 keys and 500 slots. Half of the jobs are
delayed. Once the store is filled, a steady load runs during all steps: each slot finishes a job
every few seconds, in a transaction that also writes a key and adds the next job.

The longest block is the CPU time of the longest iteration of any node's event loop.
"""

import argparse
import asyncio
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Any

from benchmarks.process_memory import MemoryPeaks, memory_of
from benchmarks.size_systems import SIZE, send
from benchmarks.workers import Worker
from consensual import Client
from consensual.testing.free_ports import free_url

QUEUES, JOBS, KEYS, SLOTS = 1000, 500_000, 1_000_000, 500
FORMS = 'served', 'embedded'
DAY = 86_400
JOB_TIME = 2.5
"""Seconds for which each job waits before its transaction."""

BATCH = 500
"""Jobs or keys that one transaction adds to the empty store."""

TIME_LIMIT = 1200
"""Seconds for each step."""

HEADINGS = 'step', 'seconds', 'longest block, ms', 'elections', 'MiB after', 'peak MiB', 'jobs done'


class Nodes:
    """Three node processes."""

    def __init__(self, form: str, directory: Path, heartbeat: float) -> None:
        self.urls = [str(free_url()).rstrip('/') for _ in range(SIZE)]
        self._form = form
        self._directory = directory
        self._heartbeat = heartbeat
        self.workers = [self._start(number) for number in range(SIZE)]

    def _start(self, number: int) -> Worker:
        url = self.urls[number]
        folder = self._directory / str(number)
        if self._form == 'embedded':
            return Worker('scale_node', url, folder, self._heartbeat, *self.urls)
        options = f'--url={url}', f'--data-dir={folder}', f'--heartbeat={self._heartbeat}'
        return Worker('size_serve', 'serve', *options, '--peers', *self.urls)

    @property
    def processes(self) -> list[int]:
        return [worker.process.pid for worker in self.workers]

    async def _wait_for(self, numbers: Sequence[int], holds: Callable[[Any], bool]) -> Any:
        """Return the position and the status of the first of these nodes whose status fits."""
        while True:
            for number in numbers:
                with suppress(OSError):
                    response = await asyncio.to_thread(send, f'{self.urls[number]}/status')
                    if holds(response['result']):
                        return number, response['result']
            await asyncio.sleep(0.1)

    async def find_leader(self) -> tuple[int, dict[str, Any]]:
        return await self._wait_for(range(SIZE), lambda status: status['role'] == 'leader')

    async def snapshot(self) -> None:
        leader, _ = await self.find_leader()
        url = f'{self.urls[leader]}/snapshot?timeout={TIME_LIMIT}'
        await asyncio.to_thread(send, url, method='POST')

    async def restart_follower(self, *, wipes: bool) -> None:
        """Kill a follower, start it again, and wait until it has all that was committed before."""
        leader, before = await self.find_leader()
        number = (leader + 1) % SIZE
        self.workers[number].kill()
        if wipes:
            shutil.rmtree(self._directory / str(number))
        self.workers[number] = self._start(number)
        await self._wait_for([number], lambda it: it['applied_index'] >= before['commit_index'])

    async def take_longest_block(self) -> float:
        turns = [await asyncio.to_thread(worker.call, 'turn') for worker in self.workers]
        return max(each['turn_ms'] for each in turns)

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()


class Load:
    """The data and the workers, at a share of the full size."""

    def __init__(self, client: Client, share: float) -> None:
        self.done = 0
        self._client = client
        self._share = share
        self._keys = client.keyspace('sessions/', str)
        self._queues = [client.queue(f'tenant{it}') for it in range(self._count(QUEUES))]

    def _count(self, full: int) -> int:
        return max(1, round(full * self._share))

    async def add_jobs(self) -> None:
        async def add(numbers: range) -> None:
            queue = self._queues[numbers.start // BATCH % len(self._queues)]
            for number in numbers:
                await queue.put_on_commit({'to': 'ann', 'number': number}, delay=number % 2 * DAY)

        await self._add_in_batches(add, self._count(JOBS))

    async def add_keys(self) -> None:
        async def add(numbers: range) -> None:
            for number in numbers:
                await self._keys.set(str(number), 'x' * 30, ttl=DAY + number % 1000)

        await self._add_in_batches(add, self._count(KEYS))

    async def _add_in_batches(self, add: Callable[[range], Awaitable[None]], total: int) -> None:
        for first in range(0, total, BATCH):
            await self._client.transact(add, range(first, min(first + BATCH, total)))

    async def work(self, stop: asyncio.Event) -> None:
        """Run one slot on each of the first queues, until `stop` is set."""

        async def renew(queue: Any, item: dict[str, Any]) -> None:
            await self._keys.set(str(item['number']), 'y' * 30, ttl=DAY)
            await queue.put_on_commit(item)

        async def handle(queue: Any, item: dict[str, Any]) -> None:
            await asyncio.sleep(JOB_TIME * (0.5 + item['number'] * 0.618 % 1))
            await self._client.transact(renew, queue, item, finish_job=True)
            self.done += 1

        async with asyncio.TaskGroup() as group:
            for queue in self._queues[: self._count(SLOTS)]:
                group.create_task(queue.work(partial(handle, queue), stop=stop))


async def measure(nodes: Nodes, load: Load, name: str, step: Callable[[], Awaitable[None]]) -> None:
    """Run a step, and print its row."""
    try:
        async with asyncio.timeout(TIME_LIMIT):
            _, before = await nodes.find_leader()
            await nodes.take_longest_block()
            done = load.done
            began_at = monotonic()
            with MemoryPeaks(lambda: nodes.processes) as memory:
                await step()
            seconds = monotonic() - began_at
            _, after = await nodes.find_leader()
    except TimeoutError:
        raise SystemExit(f'the step "{name}" has not ended within {TIME_LIMIT} s') from None
    figures = (
        await nodes.take_longest_block(),
        after['term'] - before['term'],
        max(map(memory_of, nodes.processes)) / (1 << 20),
        max(memory.peaks.values()) / (1 << 20),
        load.done - done,
    )
    print(f'| {name} | {seconds:.1f} | {" | ".join(f"{it:,.0f}" for it in figures)} |', flush=True)


async def run_steps(nodes: Nodes, share: float, seconds: float) -> None:
    async with Client(nodes.urls, timeout=TIME_LIMIT) as client:
        load = Load(client, share)
        step = partial(measure, nodes, load)
        await client.queue('tenant0').sizes()  # the cluster has formed
        await step('add the jobs', load.add_jobs)
        await step('add the keys', load.add_keys)
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            group.create_task(load.work(stop))
            await step('steady load', partial(asyncio.sleep, seconds))
            await step("the leader's snapshot", nodes.snapshot)
            await step('restart of a follower', partial(nodes.restart_follower, wipes=False))
            await step('return of a wiped member', partial(nodes.restart_follower, wipes=True))
            stop.set()


def main(arguments: Sequence[str]) -> int:
    """Run the benchmark and print tables; return the exit status."""
    parser = argparse.ArgumentParser(prog='python -m benchmarks scale', description=__doc__)
    add = parser.add_argument
    add('--shares', nargs='+', type=float, default=[0.1, 1], help='of the full size; default 0.1 1')
    add('--forms', nargs='+', choices=FORMS, default=list(FORMS))
    add('--seconds', type=float, default=60, help='of the step "steady load"; default 60')
    add('--heartbeat', type=float, default=0.1, help='of the nodes, in seconds; default 0.1')
    add('--directory', type=Path, default=tempfile.gettempdir(), help='for the files of nodes')
    options = parser.parse_args(arguments)
    for share in options.shares:
        for form in options.forms:
            print(f'\n{form}, at {share:g} of the full size:\n\n| {" | ".join(HEADINGS)} |')
            print('|---|' + '---:|' * (len(HEADINGS) - 1), flush=True)
            with tempfile.TemporaryDirectory(dir=options.directory) as folder:
                nodes = Nodes(form, Path(folder).resolve(), options.heartbeat)
                try:
                    asyncio.run(run_steps(nodes, share, options.seconds))
                finally:
                    nodes.close()
    return 0
