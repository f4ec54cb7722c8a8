"""Running jobs outlast an upgrade from the previous release, and can be aborted."""

import sys
from pathlib import Path

import pytest

from consensual import Client
from consensual.collections import JobStatus
from tests.integration.releases import exports
from tests.support.history import previous_release
from tests.support.pipeline.processes import compare_states
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.releases import PRESENT, code_of

pytestmark = [pytest.mark.asyncio, pytest.mark.long]


async def test_jobs_in_flight_outlast_kills_a_rollback_and_the_activation(tmp_path: Path) -> None:
    old = code_of(previous_release())
    urls = free_urls(3)
    flags = '--state-machine', f'{exports.__name__}:Exports'
    nodes = [Process(it, tmp_path / str(it.port), environment=old, flags=flags) for it in urls]
    first, second, third = nodes
    command = sys.executable, '-m', exports.__name__, *urls
    old_worker, new_worker = (Program(command, environment=code) for code in (old, PRESENT))
    async with (
        started_cluster(nodes) as cluster,
        killed_at_the_end(old_worker, new_worker, timeout=900),
        Client(urls, timeout=120) as client,
    ):
        queue = client.object(exports.Exports)

        async def start_long_job(worker: Program) -> int:
            number = await queue.put('long', keep=3600)
            assert await worker.has_printed(f'job {number} has started')
            return number

        await old_worker.start()
        doomed, spared = await start_long_job(old_worker), await start_long_job(old_worker)
        await new_worker.start()  # the old one is full, so this one gets all further jobs
        stopped = await start_long_job(new_worker)
        later = await queue.put('later')
        assert await new_worker.has_printed(f'job {later} is postponed')

        shorts = []
        steps = (first, PRESENT), (second, PRESENT), (third, PRESENT), (first, old)
        for node, code in (*steps, (first, PRESENT)):
            shorts += await queue.put_many(['short'] * 10, keep=3600)
            await cluster.client.ask_one(node.url, 'POST', '/snapshot', timeout=120.0)
            await node.kill()
            node.environment = code
            await node.start()
            await wait_until(cluster.has_converged)
            if code is old:
                await compare_states(node.url)
        assert await queue.status(later) == JobStatus('delayed', 0, 'PostponeJob: not yet')

        await cluster.client.ask('POST', '/upgrade', timeout=120.0)
        assert [await queue.abort(each) for each in (stopped, doomed, later)] == [True] * 3
        for number, worker in (stopped, new_worker), (doomed, old_worker):
            assert await queue.wait(number) == JobStatus('cancelled', 1, 'aborted')
            assert await worker.has_printed(f'job {number} has stopped')

        await second.kill()
        await second.start()
        assert await queue.status(spared) == JobStatus('taken', 1)
        assert {(await queue.wait(each)).state for each in shorts} == {'done'}
        await wait_until(cluster.has_converged)
        await compare_states(second.url)
