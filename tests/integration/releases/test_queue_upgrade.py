"""A rolling upgrade with a backlog, kept results, and workers of the previous release.

An older release has created the cluster, so its protocol version is still active.
"""

import asyncio
import sys
from pathlib import Path

import pytest

from consensual import Client
from consensual.raft.errors import NotInUse
from consensual.raft.records import RELEASE
from tests.support.history import previous_release
from tests.support.pipeline.processes import NODE_FLAGS, Worker, compare_states, count_unfinished
from tests.support.pipeline.stages import KEEP, STAGES, Page, Pipeline, result_of
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.program import killed_at_the_end
from tests.support.processes.releases import PRESENT, Code, code_of

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform == 'win32', reason='needs SIGTERM'),
]


class Producer:
    """Puts pages into the first stage, and remembers them by the ids of their jobs."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._queue = pipeline.fetch
        self.pages: dict[int, Page] = {}

    async def put_some(self, *, at_once: bool = False) -> None:
        pages = [Page(len(self.pages) + number, 'text' * 100) for number in range(20)]
        if at_once:
            ids = await self._queue.put_many(pages, keep=KEEP)
        else:
            ids = await asyncio.gather(*(self._queue.put(page, keep=KEEP) for page in pages))
        self.pages.update(zip(ids, pages, strict=True))

    async def check_results(self) -> None:
        statuses = await asyncio.gather(*map(self._queue.wait, self.pages))
        expected = [('done', result_of(page)) for page in self.pages.values()]
        assert [(status.state, status.result) for status in statuses] == expected


async def restart(node: Process, code: Code) -> None:
    assert await node.terminate() == 0
    node.environment = code
    await node.start()


@pytest.mark.long
@pytest.mark.parametrize(('release', 'version'), [(4, '0.7'), (5, '0.8')])
async def test_backlog_results_and_old_workers_outlast_a_rolling_upgrade(
    release: int, version: str, tmp_path: Path
) -> None:
    oldest = code_of(version)
    old = code_of(previous_release())
    urls = free_urls(3)
    nodes = [
        Process(it, tmp_path / str(it.port), environment=oldest, flags=NODE_FLAGS) for it in urls
    ]
    first, second, third = nodes
    fetcher, converter, publisher = workers = [Worker(stage, 0.2, urls, old) for stage in STAGES]
    async with (
        started_cluster(nodes) as cluster,
        killed_at_the_end(*workers, timeout=600),
        Client(urls, timeout=120) as client,
    ):
        await cluster.restart_all(old)
        pipeline = client.object(Pipeline)
        producer = Producer(pipeline)
        await fetcher.start()
        await converter.start()  # the last stage keeps its backlog until after the activation
        await producer.put_some()
        await producer.check_results()

        # Until the activation, the old release opens the files and snapshots of this one.
        steps = (
            (first, PRESENT),
            (second, PRESENT),
            (first, old),
            (third, PRESENT),
            (first, PRESENT),
        )
        for node, code in steps:
            await producer.put_some()
            await cluster.client.ask_one(node.url, 'POST', '/snapshot', timeout=120.0)
            await restart(node, code)
            assert await node.has_printed('serving')
            await wait_until(cluster.has_converged)
            if node is second:
                await compare_states(node.url)

        expiring = await pipeline.fetch.put(Page(-1, ''), keep=5)
        await pipeline.fetch.wait(expiring)
        await producer.put_some()
        assert (await client.status()).protocol_version == release
        with pytest.raises(NotInUse):
            await producer.put_some(at_once=True)
        await cluster.client.ask('POST', '/upgrade', timeout=120.0)
        await producer.put_some()
        assert (await client.status()).protocol_version == RELEASE
        await producer.put_some(at_once=True)

        async def has_drained() -> bool:
            return not any(await count_unfinished(pipeline))

        async def has_expired() -> bool:
            return (await pipeline.fetch.status(expiring)).state == 'gone'

        await publisher.start()
        await wait_until(has_drained)
        await wait_until(has_expired)
        await producer.check_results()
        assert {*publisher.handled} == {*range(-1, len(producer.pages))}
        assert all(worker.is_running for worker in workers)

        await wait_until(cluster.has_converged)
        await restart(third, oldest)
        assert await third.has_printed(f'has format {RELEASE + 1}')
        assert await third.ended() == 1
        third.environment = PRESENT  # it has an old snapshot, and a log of both versions
        await third.start()
        await wait_until(cluster.has_converged)
        await compare_states(third.url)
