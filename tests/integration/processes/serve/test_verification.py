"""`consensual verify` and `serve --verify-every`, with a command that depends on a set's order."""

import asyncio
import sys
from pathlib import Path

import pytest

from consensual.cli.rest_client import DONE, FAILED
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

HASH_SEEDS = 1, 1, 2
"""The third process iterates sets of strings in another order than the first two."""

TIMEOUT = 60
"""Seconds that the test may take."""


async def verify(process: Process) -> tuple[int, str]:
    """Run `consensual verify`; return its exit status and what it printed."""
    command = [sys.executable, '-m', 'consensual', 'verify', '--node', str(process.url)]
    running = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    output, _ = await running.communicate()
    return running.returncode or 0, output.decode()


async def test_process_that_iterates_a_set_differently_is_named(tmp_path: Path) -> None:
    """The leader also finds it by itself, logs it as an error, and goes on."""
    flags = [
        '--state-machine',
        'tests.integration.processes.serve.raffle:Raffle',
        '--verify-every',
        '1s',
    ]
    processes = [
        Process(
            url, tmp_path / str(url.port), environment={'PYTHONHASHSEED': f'{seed}'}, flags=flags
        )
        for url, seed in zip(free_urls(3), HASH_SEEDS, strict=True)
    ]
    first, _, odd = processes
    async with asyncio.timeout(TIMEOUT), started_cluster(processes) as cluster:
        status, text = await verify(first)
        assert (status, 'is the same on' in text) == (DONE, True)
        await cluster.client.ask('POST', '/draw', [*'abcdefgh'])
        status, text = await verify(first)
        assert status == FAILED
        assert f'The state of {str(odd.url).rstrip("/")} after log entry' in text
        leader = await cluster.leader()

        async def is_logged() -> bool:
            return any('differs from that of the majority' in line for line in leader.log)

        await wait_until(is_logged)
