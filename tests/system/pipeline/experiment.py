"""Producers outrun a pipeline that keeps results, and the leader is killed twice."""

import asyncio
import re
from collections import Counter
from collections.abc import Callable
from itertools import count
from pathlib import Path
from time import monotonic

from aiohttp import ClientSession

from consensual import Client
from consensual.raft.errors import ClusterError, OutcomeUnknown
from tests.support.pipeline.processes import NODE_FLAGS, Worker, compare_states, count_unfinished
from tests.support.pipeline.stages import KEEP, Page, Pipeline
from tests.support.processes.cluster import Process, ProcessCluster, free_urls, started_cluster
from tests.support.processes.program import killed_at_the_end
from tests.support.processes.releases import PRESENT
from tests.system.memory.experiment import MEMORY, MIB, peak_of

JOB_SECONDS = {'fetch': 0.05, 'convert': 0.1, 'publish': 0.2}
"""Each stage is slower than the one before, so all of them get a backlog."""

PRODUCERS = 64
KILLS = 2

CHECK_INTERVAL = 5.0

PATIENCE = 120.0
"""Seconds for a call, and for which the pipeline may make no progress."""


class Experiment:
    """One run on a cluster that has formed. Its methods raise `AssertionError`."""

    def __init__(
        self,
        cluster: ProcessCluster,
        workers: list[Worker],
        pipeline: Pipeline,
        report: Callable[[str], None],
    ) -> None:
        self._cluster = cluster
        self._workers = workers
        self._pipeline = pipeline
        self._report = report
        self._start = monotonic()
        self._numbers = count()
        self._accepted: set[int] = set()
        self._errors = Counter[str]()
        self._was_full = False

    async def overload(self, seconds: float, size: int) -> None:
        """Put pages of that size as fast as possible, and kill the leader in between."""
        urls = [node.url for node in self._cluster.processes]
        async with Client(urls) as client, asyncio.TaskGroup() as tasks:
            pipeline = client.object(Pipeline)
            producers = [tasks.create_task(self._produce(pipeline, size)) for _ in range(PRODUCERS)]
            for period in range(KILLS + 1):
                if period:
                    await self._kill_leader()
                end = monotonic() + seconds / (KILLS + 1)
                while monotonic() < end:
                    await self._wait_and_check()
            for producer in producers:
                producer.cancel()
        self._report(f'producers stop: {len(self._accepted)} accepted, errors {dict(self._errors)}')
        assert self._was_full, 'the quota was never used up: raise --seconds or --size'

    async def _produce(self, pipeline: Pipeline, size: int) -> None:
        for number in self._numbers:
            try:
                await pipeline.fetch.put(Page(number, 'x' * size), keep=KEEP)
            except (ClusterError, OutcomeUnknown) as error:
                self._errors[type(error).__name__] += 1
                await asyncio.sleep(0.1)
            else:
                self._accepted.add(number)

    async def _kill_leader(self) -> None:
        leader = await self._cluster.leader()
        await leader.kill()
        self._report(f'killed the leader {leader.url}')
        await self._cluster.leader()
        await leader.start()

    async def drain(self) -> None:
        """Wait until all queues are empty. Each accepted page must have passed each stage."""
        unfinished = await self._wait_and_check()
        changed_at = monotonic()
        while any(unfinished):
            previous = unfinished
            unfinished = await self._wait_and_check()
            if unfinished != previous:
                changed_at = monotonic()
            assert monotonic() - changed_at < PATIENCE, f'the pipeline is stuck at {unfinished}'
        for worker in self._workers:
            assert self._accepted <= {*worker.handled}, f'{worker} has missed pages'
        await compare_states((await self._cluster.leader()).url)
        self._check_processes()
        published = self._workers[-1].handled
        repeated = len(published) - len({*published})
        self._report(f'drained: {len(published)} published, {repeated} of them repeated; 0 failed')

    async def _wait_and_check(self) -> list[int]:
        """Report the state after a pause; return the unfinished jobs of each stage."""
        await asyncio.sleep(CHECK_INTERVAL)
        self._check_processes()
        unfinished = await count_unfinished(self._pipeline)
        used, quota = await self._read_quota()
        self._was_full |= 0 < quota <= used
        self._report(
            f'{monotonic() - self._start:4.0f} s: jobs {unfinished}, '
            f'{len(self._workers[-1].handled)} published, '
            f'{used / MIB:.0f} of {quota / MIB:.0f} MiB; {peak_of(self._cluster.processes)}'
        )
        return unfinished

    def _check_processes(self) -> None:
        for process in *self._cluster.processes, *self._workers:
            assert process.is_running, f'{process} has died'
            assert not any('MemoryError' in line for line in process.log), f'{process} lacks memory'

    async def _read_quota(self) -> tuple[float, float]:
        """Return the bytes that are used, and the quota; that is 0 until it is set."""
        leader = await self._cluster.leader()
        async with ClientSession() as session, session.get(leader.url / 'metrics') as response:
            text = await response.text()
        values = dict(re.findall(r'^consensual_quota_(\w+)\S* (\S+)$', text, re.MULTILINE))
        return float(values['used_bytes']), float(values.get('bytes', 0))


async def run(
    folder: Path, report: Callable[[str], None], *, seconds: float, size: int, quota: str | None
) -> None:
    """Overload the pipeline for so many seconds, then let it drain. Raises `AssertionError`."""
    urls = free_urls(3)
    limit = 'prlimit', f'--data={MEMORY}', '--core=0'
    flags = NODE_FLAGS if quota is None else (*NODE_FLAGS, '--quota', quota)
    nodes = [
        Process(url, folder / str(url.port), wrapper=limit, environment=PRESENT, flags=flags)
        for url in urls
    ]
    workers = [Worker(stage, pause, urls, PRESENT) for stage, pause in JOB_SECONDS.items()]
    async with (
        started_cluster(nodes) as cluster,
        killed_at_the_end(*workers, timeout=None),
        Client(urls, timeout=PATIENCE) as client,
    ):
        for worker in workers:
            await worker.start()
        experiment = Experiment(cluster, workers, client.object(Pipeline), report)
        await experiment.overload(seconds, size)
        await experiment.drain()
