"""The command line in real processes, with nothing that only some operating systems have.

CI also runs this file on Windows and macOS, together with `test_documented_program`.
"""

import asyncio
import os
import sys
from pathlib import Path

import pytest

from consensual.cli.rest_client import MISUSED, UNAVAILABLE, RestClient
from tests.support.pages import ROOT
from tests.support.processes.cluster import (
    Process,
    ProcessCluster,
    free_urls,
    local_cluster,
    wait_until,
)
from tests.support.processes.program import killed_at_the_end

pytestmark = pytest.mark.asyncio

TIMEOUT = 240
"""Seconds that a test may take."""

TEXT = '日本\nü'

INTERRUPTING = """
import signal

from consensual.machines import KeyValueStore


def machine():
    store = KeyValueStore()
    store.queries = {**store.queries, 'interrupt': lambda _: signal.raise_signal(signal.SIGINT)}
    return store
"""
"""A store whose process gets a Ctrl-C on request. Windows can send one only to a whole console."""


async def run(*arguments: object, encoding: str = '') -> tuple[int | None, str]:
    """Run the command line with its output in a pipe; return its exit status and that output."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, '-m', 'consensual', *map(str, arguments)),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        cwd=ROOT,
        env=os.environ | {'PYTHONIOENCODING': encoding},
    )
    try:
        output, _ = await asyncio.wait_for(process.communicate(), TIMEOUT)
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    return process.returncode, output.decode()


async def kv(process: Process, *arguments: str, encoding: str = '') -> tuple[int | None, str]:
    """Run `consensual kv` with --text on a node."""
    options = '--text', '--node', process.url, '--timeout', 60
    return await run('kv', *arguments, *options, encoding=encoding)


async def wait_until_ready(process: Process) -> None:
    """Wait until the node is ready for requests."""
    async with RestClient([process.url]) as client:
        await wait_until(lambda: ProcessCluster([process], client).is_ready(process))


async def test_value_survives_a_killed_leader_a_backup_and_a_restore(tmp_path: Path) -> None:
    backup, restored = tmp_path / 'backup.db', Process(free_urls(1)[0], tmp_path / 'restored')
    async with asyncio.timeout(TIMEOUT), local_cluster(3, tmp_path) as cluster:
        leader = await cluster.leader()
        others = [process for process in cluster.processes if process is not leader]
        assert (await kv(leader, 'put', 'k', TEXT))[0] == 0
        await leader.kill()
        assert await kv(others[0], 'get', 'k') == (0, f'{TEXT}\n')
        await leader.start()
        assert await kv(leader, 'get', 'k') == (0, f'{TEXT}\n')
        status, output = await run('backup', backup, '--node', leader.url)
        assert status == 0, output
    async with killed_at_the_end(restored, timeout=TIMEOUT):
        await restored.start('--restore', backup)
        await wait_until_ready(restored)
        assert await kv(restored, 'get', 'k') == (0, f'{TEXT}\n')
        status, output = await kv(restored, 'get', 'k', encoding='ascii')
        assert (status, 'cannot be written as ascii' in output) == (MISUSED, True)


async def test_ctrl_c_shuts_a_node_down_without_a_traceback(tmp_path: Path) -> None:
    (tmp_path / 'interrupting.py').write_text(INTERRUPTING, 'utf-8')
    path = {'PYTHONPATH': f'{tmp_path}{os.pathsep}{ROOT}'}
    process = Process(free_urls(1)[0], tmp_path / 'data', environment=path)
    async with killed_at_the_end(process, timeout=TIMEOUT):
        await process.start('--solo', '--state-machine', 'interrupting:machine')
        await wait_until_ready(process)
        await run('call', 'interrupt', '--node', process.url, '--timeout', 60)
        assert await process.ended() == 0
        assert 'has stopped' in process.log[-1]
        assert not any('Traceback' in line for line in process.log)


async def test_errors_of_sockets_name_their_cause(tmp_path: Path) -> None:
    (url,) = free_urls(1)
    status, output = await run('kv', 'get', 'k', '--node', url)
    assert (status, 'Connection refused' in output) == (UNAVAILABLE, True)
    async with await asyncio.start_server(lambda _, writer: writer.close(), url.host, url.port):
        status, output = await run('serve', '--url', url, '--data-dir', tmp_path)
    assert (status, 'Address already in use' in output) == (MISUSED, True)
