"""Many idle connections do not use up the file descriptors of a node (docs/design.md §4, Trust)."""

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import ClientSession
from yarl import URL

from consensual.cli.rest_client import RestClient
from tests.support.http.raw_connections import tcp_connection_to
from tests.support.processes.cluster import (
    Process,
    ProcessCluster,
    free_urls,
    started_cluster,
    wait_until,
)
from tests.support.processes.program import killed_at_the_end

TOKEN = 'swordfish' * 4
DESCRIPTORS = 128
"""How many file descriptors a node may have open."""

FEW_DESCRIPTORS = 'sh', '-c', f'ulimit -n {DESCRIPTORS} && exec "$@"', 'sh'
"""Runs another command with this limit."""

TIMEOUT = 60
"""Seconds that a test may take."""


@asynccontextmanager
async def idle_connections(url: URL, count: int) -> AsyncIterator[None]:
    """Open connections that send nothing, not even a token."""
    opened = await asyncio.gather(
        *(asyncio.open_connection(url.host, url.port) for _ in range(count))
    )
    try:
        yield
    finally:
        for _, writer in opened:
            writer.close()


@pytest.mark.more
@pytest.mark.skipif(sys.platform == 'win32', reason='ulimit is needed')
@pytest.mark.asyncio
async def test_idle_connections_block_neither_clients_nor_peers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Clients get replies, and a restarted follower can connect to the leader.

    The leader must not write a line to its output for each of the connections.
    """
    monkeypatch.setenv('CONSENSUAL_TOKEN', TOKEN)
    monkeypatch.setenv('CONSENSUAL_PEER_TOKEN', f'peer-{TOKEN}')
    processes = [
        Process(url, tmp_path / f'{url.port}', wrapper=FEW_DESCRIPTORS) for url in free_urls(3)
    ]
    async with asyncio.timeout(TIMEOUT), started_cluster(processes, token=TOKEN) as cluster:
        leader = await cluster.leader()
        before = len(leader.log)
        async with idle_connections(leader.url, 2 * DESCRIPTORS):
            for n in range(20):
                await put(leader.url, n)
            await restart_a_follower(cluster, leader)
            await put(leader.url, 20)
        assert len(leader.log) - before < 20


@pytest.mark.more
@pytest.mark.skipif(sys.platform == 'win32', reason='ulimit is needed')
@pytest.mark.asyncio
async def test_soft_limit_of_open_files_does_not_limit_the_clients(tmp_path: Path) -> None:
    """`serve` raises it to the hard limit. systemd's default soft limit is only 1,024 files."""
    wrapper = 'sh', '-c', f'ulimit -S -n {DESCRIPTORS} && exec "$@"', 'sh'
    process = Process(free_urls(1)[0], tmp_path / 'node', wrapper=wrapper, flags=['--solo'])
    async with killed_at_the_end(process, timeout=TIMEOUT):
        await process.start()
        async with AsyncExitStack() as clients:
            for _ in range(2 * DESCRIPTORS):
                client = await clients.enter_async_context(ClientSession())
                async with client.get(process.url / 'status') as response:
                    assert response.status == 200


@pytest.mark.more
@pytest.mark.skipif(sys.platform != 'linux', reason='other systems do not limit the memory')
@pytest.mark.asyncio
async def test_clients_that_never_read_do_not_fill_the_memory(tmp_path: Path) -> None:
    """They request 40 MB each, and the node has 1.6 GB. Others still get their answers."""
    wrapper = 'sh', '-c', 'ulimit -v 1600000 && exec "$@"', 'sh'  # in KiB
    process = Process(free_urls(1)[0], tmp_path / 'node', wrapper=wrapper, flags=['--solo'])
    everything = json.dumps({'key': 'YQ==', 'range_end': 'eg=='})
    request = f'Host: localhost\r\nContent-Length: {len(everything)}\r\n\r\n{everything}'
    async with killed_at_the_end(process, timeout=TIMEOUT), AsyncExitStack() as connections:
        await process.start()
        async with RestClient([process.url]) as client:
            for n in range(60):
                await client.ask('POST', '/put', {'key': f'k{n}', 'value': 'v' * 500_000})
        for _ in range(40):
            connection = await connections.enter_async_context(tcp_connection_to(process.url))
            connection.writer.transport.pause_reading()
            connection.writer.write(f'POST /v3/kv/range HTTP/1.1\r\n{request}'.encode())
        await put(process.url, 0)  # the node has begun to answer
        async with ClientSession() as client:

            async def is_answered() -> bool:
                async with client.post(process.url / 'v3/kv/range', data=everything) as response:
                    return response.status == 200 and len(await response.read()) > 40_000_000

            await wait_until(is_answered)


async def put(url: URL, value: int) -> None:
    """Write a key through a new connection."""
    async with RestClient([url], token=TOKEN) as client:
        await client.ask('POST', '/put', {'key': 'k', 'value': value})


async def restart_a_follower(cluster: ProcessCluster, leader: Process) -> None:
    """Kill a follower, start it, and wait until it has the same log as the leader."""
    follower = next(process for process in cluster.processes if process is not leader)
    await follower.kill()
    await follower.start()
    await wait_until(cluster.has_converged)
