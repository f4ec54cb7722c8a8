"""Runs the way out that Troubleshooting gives for a stored value that no node can decode."""

import asyncio
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ClientError, ClientSession

from consensual import Client
from tests.integration.releases import poisoned
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.program import Program
from tests.support.processes.releases import PRESENT, code_of

pytestmark = [pytest.mark.asyncio, pytest.mark.long]


def make_old_nodes(size: int, folder: Path) -> list[Process]:
    old = code_of('0.12')
    flags = '--state-machine', f'{poisoned.__name__}:Desk'
    urls = free_urls(size)
    return [Process(url, folder / str(url.port), environment=old, flags=flags) for url in urls]


async def run_cli(*arguments: object) -> str:
    program = await Program([sys.executable, '-m', 'consensual']).start(*arguments)
    assert await program.ended() == 0, program.log
    return '\n'.join(program.log)


async def restart(nodes: list[Process], **variables: str) -> None:
    for node in nodes:
        await node.kill_if_running()
        node.environment = {**PRESENT, **variables}
    await asyncio.gather(*(node.start() for node in nodes))


async def fill(nodes: list[Process], count: int) -> None:
    async with Client([node.url for node in nodes], timeout=120) as client:
        await client.execute('fill', {'count': count})


async def count_values(nodes: list[Process]) -> int:
    async with Client([node.url for node in nodes], timeout=120) as client:
        return await client.query('count')


@pytest.mark.parametrize('size', [1, 3])
@pytest.mark.parametrize(
    ('action', 'parameters', 'stored'),
    [
        ('send', {'kind': 'm'}, 'Electronic mail'),
        ('book', {'period': {'hours': 2000}}, '120000'),
    ],
)
async def test_nodes_pass_an_undecodable_entry_once_its_type_accepts_it(
    action: str, parameters: Any, stored: str, size: int, tmp_path: Path
) -> None:
    nodes = make_old_nodes(size, tmp_path)
    async with started_cluster(nodes) as cluster:
        await fill(nodes, 1)
        leader = await cluster.leader()
        with suppress(ClientError):  # the node may stop before it responds
            async with ClientSession() as http, http.post(leader.url / action, json=parameters):
                pass
        assert await leader.has_printed('cannot decode the parameters')
        for node in nodes:
            await node.kill_if_running()

        assert stored in await run_cli('storage', 'export', leader.folder / 'node.db')
        await restart(nodes, REPAIRED='1')
        assert await count_values(nodes) == 2
        await wait_until(cluster.has_converged)
        await run_cli('verify', '--node', leader.url, '--timeout', 120)
        await run_cli('snapshot', '--all', '--node', leader.url, '--timeout', 120)

        await restart(nodes, REPAIRED='1')
        assert await count_values(nodes) == 2


async def test_undecodable_snapshot_is_restored_once_its_type_accepts_it(tmp_path: Path) -> None:
    (node,) = nodes = make_old_nodes(1, tmp_path)
    async with started_cluster(nodes) as cluster:
        await fill(nodes, 1100)
        await cluster.client.ask('POST', '/snapshot', timeout=60.0)
        await restart(nodes)
        assert await node.has_printed('Electronic mail')
        assert await node.ended() == 1

        await restart(nodes, REPAIRED='1')
        assert await count_values(nodes) == 1100
