"""Worker: measures one queue, with its servers in the working directory.

Arguments: SYSTEM PLAN PARTS, where PLAN has the fields of `Turn` as JSON.
"""

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from random import Random
from statistics import median, quantiles
from time import perf_counter

from benchmarks.queue_systems import SYSTEMS, Consensual, Drain, Produce, System, until
from benchmarks.workers import operations

MAX_BACKLOG, MAX_LENGTH = 20_000, 0.01
TIME_LIMIT = 600
PAUSE = 0.02
"""Seconds between two single jobs, in which the worker begins to wait again."""


def report(part: str, form: str, load: str, value: float) -> None:
    print(json.dumps([part, form, load, value]), flush=True)


@dataclass
class Turn:
    """Has a method for each table."""

    system: System
    seconds: float
    workers: list[int]
    clients: int
    samples: int

    async def empty(self) -> None:
        await self.measure_rates('empty', 0)

    async def random(self) -> None:
        await self.measure_rates('random', MAX_LENGTH)

    async def whole(self) -> None:
        for form, (produce, drain) in self.system.list_whole_forms().items():
            for workers in self.workers:
                measure = partial(self.measure_rate, drain, workers, length=0, produce=produce)
                report('whole', form, f'workers: {workers}', await self.find_rate(measure, workers))

    async def measure_rates(self, part: str, length: float) -> None:
        for workers in self.workers:
            for form, drain in self.system.list_forms().items():
                measure = partial(self.measure_rate, drain, workers, length=length)
                report(part, form, f'workers: {workers}', await self.find_rate(measure, workers))

    async def find_rate(self, measure: Callable[[int], Awaitable[float]], workers: int) -> float:
        """Return the rate for a number of jobs that takes about `seconds`."""
        warm_up = await measure(20 + 3 * workers)
        count = max(20 * workers, min(int(warm_up * self.seconds), MAX_BACKLOG))
        rate = await measure(count)
        longer = min(int(rate * self.seconds), MAX_BACKLOG)
        return await measure(longer) if longer > 2 * count else rate

    async def measure_rate(
        self, drain: Drain, workers: int, count: int, length: float, produce: Produce | None = None
    ) -> float:
        """Return jobs per second. With `produce`, the time for adding them counts."""
        items, seen, random = [f'{number:0100}' for number in range(count)], [], Random(0)

        async def handle(item: str) -> None:
            seen.append(item)
            if length:
                await asyncio.sleep(random.uniform(0, length))

        await self.system.clear()
        if produce is None:
            await self.system.fill(items)
        began_at = perf_counter()
        if produce is not None:
            await produce(workers, items)
        ended_at = await drain(workers, count, handle)
        if sorted(seen) != items:
            raise RuntimeError('a job was lost, or came twice')
        await until(self.system.is_empty)
        return count / (ended_at - began_at)

    async def latency(self) -> None:
        arrivals = asyncio.Queue[float]()
        for form, drain in self.system.list_forms().items():
            if form == 'batches':  # one job is no batch
                continue
            times = []
            async with asyncio.TaskGroup() as group:
                group.create_task(drain(1, self.samples, lambda _: arrivals.put(perf_counter())))
                for _ in range(self.samples):
                    await asyncio.sleep(PAUSE)
                    began_at = perf_counter()
                    await self.system.put('x' * 100)
                    times.append(1000 * (await arrivals.get() - began_at))
            report('latency', form, 'median', median(times))
            report('latency', form, 'p90', quantiles(times, n=10, method='inclusive')[-1])

    async def crowd(self) -> None:
        """Count all that single jobs add to the log while each worker has a client of its own."""
        system, done = self.system, asyncio.Queue[str]()
        assert isinstance(system, Consensual)
        for form in system.list_forms():
            async with system.waiting_clients(form, self.clients, done.put):
                before = await system.count_commands_at_rest()
                for _ in range(self.samples):
                    await system.put('x' * 100)
                    await done.get()
                    await asyncio.sleep(PAUSE)
                commands = await system.count_commands_at_rest() - before
            report('crowd', form, f'clients: {self.clients}', commands / self.samples)


async def main(name: str, plan: str, *parts: str) -> None:
    async with AsyncExitStack() as stack, asyncio.timeout(TIME_LIMIT):
        turn = Turn(SYSTEMS[name](stack), **json.loads(plan))
        print(json.dumps(await turn.system.start(max(turn.workers))))
        # The latency comes first: a backlog leaves work behind, such as a snapshot or a vacuum.
        for part in sorted(parts, key=lambda part: part != 'latency'):
            await getattr(turn, part)()


if __name__ == '__main__':
    operations.run(main(*sys.argv[1:]))
