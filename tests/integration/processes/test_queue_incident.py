"""An operator helps one tenant after an outage, with the examples that `--help` prints."""

import asyncio
import json
import sys
from pathlib import Path

import pytest

from consensual import BlockingClient
from consensual.collections import QueueSizes
from tests.integration.processes import webhooks
from tests.integration.processes.webhooks import Hook, Service
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.program import Program, killed_at_the_end

pytestmark = pytest.mark.asyncio


def list_sent(worker: Program) -> list[str]:
    return sorted(line.strip()[5:] for line in worker.log if line.startswith('sent '))


async def test_operator_pauses_looks_resumes_and_retries_the_jobs_of_one_tenant(
    tmp_path: Path,
) -> None:
    urls = free_urls(3)
    flags = '--state-machine', f'{webhooks.__name__}:Service'
    nodes = [Process(url, tmp_path / str(url.port), flags=flags) for url in urls]
    worker = Program([sys.executable, '-m', webhooks.__name__, tmp_path, *urls])
    environment = {'CONSENSUAL_NODES': ' '.join(map(str, urls))}

    async def shell(line: str) -> str:
        program = Program([sys.executable, '-m', *line.split()], environment=environment)
        async with killed_at_the_end(program, timeout=300):
            assert await (await program.start('--timeout', 60)).ended() == 0
        return ''.join(program.log)

    async def find_examples(action: str) -> list[str]:
        lines = (await shell(f'consensual jobs {action} --help')).splitlines()
        examples = (line for line in lines if line.startswith('  consensual jobs'))
        return [line.strip().replace('mails', 'hooks') for line in examples]

    async def wait_for_sizes(**sizes: int) -> None:
        async def has_sizes() -> bool:
            return await asyncio.to_thread(hooks.sizes) == QueueSizes(taken=0, **sizes)

        await wait_until(has_sizes)

    async with started_cluster(nodes) as cluster, killed_at_the_end(worker, timeout=900):
        with BlockingClient(urls, timeout=120) as client:
            hooks = client.object(Service).hooks
            for tenant in 'acme', 'acme-eu':
                (tmp_path / tenant).touch()
            for tenant in 'acme', 'acme-eu', 'bolt':
                batch = [Hook(tenant, 'failed'), Hook(tenant, 'delayed')]
                await asyncio.to_thread(hooks.put_many, batch)
            await asyncio.to_thread(hooks.put, Hook('acme', 'tomorrow'), delay=86_400)
            await worker.start()
            await wait_for_sizes(ready=0, delayed=3, failed=2)

            [pause] = [line for line in await find_examples('') if 'pause' in line]
            assert (await shell(pause)).startswith('paused')
            await asyncio.to_thread(hooks.put, Hook('acme', 'during the pause'))
            leader = await cluster.leader()
            await leader.kill()
            await leader.start()
            await wait_until(cluster.has_converged)
            assert 'PAUSED' in await shell('consensual status')
            listed = await shell(
                'consensual jobs list --queue hooks --json --match item.tenant=acme'
            )
            states = [json.loads(line)['state'] for line in listed.splitlines()]
            assert states == ['failed', 'delayed', 'delayed', 'ready']

            (tmp_path / 'acme').unlink()
            assert await shell(pause.replace('pause', 'resume')) == 'resumed\n'
            for retry in await find_examples('retry'):
                assert 'retried 1 job\n' in await shell(retry)
            await wait_for_sizes(ready=0, delayed=2, failed=1)
            await wait_until(lambda: len(list_sent(worker)) >= 5)
            left = (await asyncio.to_thread(hooks.list_jobs)).jobs

    assert list_sent(worker) == [
        *('acme delayed', 'acme during the pause', 'acme failed'),
        *('bolt delayed', 'bolt failed'),
    ]
    assert [(job.item, job.state, job.attempts) for job in left] == [
        (Hook('acme-eu', 'failed'), 'failed', 1),
        (Hook('acme-eu', 'delayed'), 'delayed', 1),
        (Hook('acme', 'tomorrow'), 'delayed', 0),
    ]
