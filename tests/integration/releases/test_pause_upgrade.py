"""After an upgrade, a pause holds back a worker of the previous release."""

import sys
from pathlib import Path

import pytest

from consensual import Client
from consensual.collections import QueueSizes
from tests.integration.processes import webhooks
from tests.integration.processes.webhooks import Hook, Service
from tests.support.history import previous_release
from tests.support.pipeline.processes import compare_states
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.releases import PRESENT, code_of

pytestmark = [pytest.mark.asyncio, pytest.mark.long]


async def test_old_worker_obeys_a_pause_after_the_activation(tmp_path: Path) -> None:
    old = code_of(previous_release())
    urls = free_urls(3)
    flags = '--state-machine', f'{webhooks.__name__}:Service'
    nodes = [Process(it, tmp_path / str(it.port), environment=old, flags=flags) for it in urls]
    worker = Program([sys.executable, '-m', webhooks.__name__, tmp_path, *urls], environment=old)

    async def run_jobs(*words: str) -> tuple[int, str]:
        options = '--queue', 'hooks', '--node', urls[0], '--timeout', 60
        program = await Program([sys.executable, '-m', 'consensual', 'jobs']).start(
            *words, *options
        )
        return await program.ended(), ''.join(program.log)

    async def expect_failed_job() -> None:
        status, text = await run_jobs('list', '--match', 'item.tenant=down')
        assert (status, 'FailJob: 410' in text) == (0, True)

    async with (
        started_cluster(nodes) as cluster,
        killed_at_the_end(worker, timeout=900),
        Client(urls, timeout=120) as client,
    ):
        hooks = client.object(Service).hooks
        (tmp_path / 'down').touch()
        await worker.start()
        assert (await hooks.wait(await hooks.put(Hook('down', 'failed')))).state == 'failed'
        await expect_failed_job()
        for node in nodes:
            await node.kill()
            node.environment = PRESENT
            await node.start()
            await wait_until(cluster.has_converged)
            await hooks.wait(await hooks.put(Hook('acme', 'during the upgrade')))
            await compare_states(node.url)
        await expect_failed_job()

        await cluster.client.ask('POST', '/upgrade', timeout=120.0)
        assert await hooks.pause()
        numbers = await hooks.put_many([Hook('acme', 'held')] * 21, keep=3600)
        await nodes[0].kill()  # that also gives the worker time to disobey
        await nodes[0].start()
        await wait_until(cluster.has_converged)
        assert await hooks.sizes() == QueueSizes(ready=21, delayed=0, taken=0, failed=1)
        assert await run_jobs('resume') == (0, 'resumed\n')
        assert {(await hooks.wait(each)).state for each in numbers} == {'done'}
        await wait_until(cluster.has_converged)
        await compare_states(urls[0])
