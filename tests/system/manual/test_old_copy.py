"""The manual's section "A node was restored from an old copy", with processes of `serve`."""

import asyncio
import shutil
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from consensual.cli.rest_client import RestClient
from tests.support.pages import fragment
from tests.support.processes.cluster import Process, ProcessCluster, free_urls, wait_until
from tests.support.processes.program import Program, killed_at_the_end

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(sys.platform == 'win32', reason='there is no SIGSTOP'),
]

RECOVERY = 'operations/recovery'
KEYS = [f'rescued-{number:02}' for number in range(20)]


async def run(*arguments: object) -> str:
    """Run `consensual` with these arguments, which must succeed; return its output."""
    program = await Program([sys.executable, '-m', 'consensual', *arguments]).start()
    assert await program.ended() == 0, program.log
    return ''.join(program.log)


async def run_from_manual(beginning: str, last_argument: object) -> str:
    _, *arguments, _ = fragment(RECOVERY, beginning).split()
    return await run(*arguments, last_argument)


async def start(processes: Sequence[Process]) -> None:
    await asyncio.gather(*(process.start() for process in processes))


async def part_histories(cluster: ProcessCluster, old_copy: Path) -> None:
    """Let a and b acknowledge `KEYS` while c is down. Then restore b, and let b and c elect."""
    a, b, c = cluster.processes
    await start(cluster.processes)
    await wait_until(lambda: cluster.is_ready(a))  # until then, the bootstrap needs all three
    await wait_until(cluster.has_converged)
    await asyncio.gather(b.kill(), c.kill())
    shutil.copytree(b.folder, old_copy)
    await b.start()
    for key in KEYS:
        await cluster.client.ask_one(a.url, 'POST', '/put', {'key': key, 'value': 1}, timeout=60)
    await b.kill()

    async def has_no_leader() -> bool:  # a leader would remember what b has acknowledged
        return (await cluster.status(a))['leader'] is None

    await wait_until(has_no_leader)
    last_term = (await cluster.status(a))['term']
    a.signal(signal.SIGSTOP)  # otherwise a usually wins the election
    b.delete_data()
    shutil.copytree(old_copy, b.folder)
    await start([b, c])
    leader = await cluster.leader([b, c])
    # Pass the term of a, whose delayed messages would otherwise depose or stop the new leader.
    while (await cluster.status(leader))['term'] <= last_term:
        await leader.kill()
        await leader.start()
        leader = await cluster.leader([b, c])
    # Until both b and c have stored an entry of that term, a could still win an election.
    await cluster.client.ask_one(leader.url, 'POST', '/put', {'key': 'new', 'value': 1}, timeout=60)
    a.signal(signal.SIGCONT)


async def test_writes_survive_restarts_of_their_last_copy_and_are_rescued(tmp_path: Path) -> None:
    urls = free_urls(3)
    a, b, c = processes = [
        Process(url, tmp_path / name, flags=['--peers', *urls])
        for url, name in zip(urls, 'abc', strict=True)
    ]
    async with RestClient(urls) as client, killed_at_the_end(*processes, timeout=300):
        cluster = ProcessCluster(processes, client)
        await part_histories(cluster, tmp_path / 'old copy')
        assert await a.has_printed('different histories')
        assert await a.ended() != 0
        for _ in range(3):  # as a supervisor does
            await a.start()
            assert await a.has_printed('A node was restored from an old copy')
            assert (await cluster.status(a))['role'] == 'detached'
            await a.kill()

        await asyncio.gather(b.terminate(), c.terminate())
        for process, kept in (a, KEYS), (b, []):
            log = await run_from_manual('consensual storage export', process.folder / 'node.db')
            assert [key for key in KEYS if key in log] == kept
        await a.start()
        await run_from_manual('consensual solo --node http', a.url)
        b.delete_data()
        c.delete_data()
        await start([b, c])

        await wait_until(cluster.has_converged)
        for url in urls:
            for key in KEYS:
                found = await client.ask_one(url, 'POST', '/get', {'key': key}, timeout=60)
                assert found['value'] == 1
