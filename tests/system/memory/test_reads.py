"""A full node with little memory survives simultaneous reads of its whole store."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import pytest
from aiohttp import ClientSession
from grpc import StatusCode, aio

from consensual import Client
from consensual.etcd.grpc import messages
from consensual.raft.errors import ConsensualError
from consensual.testing.free_ports import free_url
from tests.support.etcd.grpc_connection import OPTIONS
from tests.support.processes.cluster import Process, started_cluster, wait_until
from tests.system.memory.experiment import MEMORY, VALUES, fill, peak_of

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != 'linux', reason='only Linux has prlimit'),
]

RANGE = {'key': 'AA==', 'range_end': 'AA=='}
TRANSACTION = {'success': [{'request_range': RANGE}]}
READ = {'success': [{'op': 'range', 'key': '\0', 'end': '\0'}]}


@pytest.mark.parametrize('value', ['ascii', 'cyrillic'])
async def test_all_readers_get_the_whole_store(tmp_path: Path, value: str) -> None:
    """A reader that is refused tries again."""
    url = free_url()
    is_ascii = VALUES[value].isascii()
    process = Process(url, tmp_path, wrapper=['prlimit', f'--data={MEMORY}', '--core=0'])

    async def by_http(path: str, body: object) -> int:
        async with session.post(url / path % {'timeout': 60}, json=body) as response:
            if response.status in (429, 503):
                return 0
            assert response.status == 200, await response.text()
            return sum([len(chunk) async for chunk in response.content.iter_any()])

    async def by_grpc(name: str, fields: dict[str, object]) -> int:
        path = f'/etcdserverpb.KV/{name}'
        call = channel.unary_unary(path)(messages.encode(messages.METHODS[path].request, fields))
        return 0 if await call.code() == StatusCode.RESOURCE_EXHAUSTED else len(await call)

    async def read(attempt: Callable[[], Awaitable[int]]) -> None:
        async def is_served() -> bool:
            size = await attempt()
            assert size == 0 or size > 0.95 * quota
            return size > 0

        await wait_until(is_served, 120)
        with pytest.raises(ConsensualError, match='too large' if is_ascii else 'not ASCII'):
            await client.query('read', READ)

    async with (
        started_cluster([process]),
        Client([url], timeout=60) as client,
        ClientSession() as session,
        aio.insecure_channel(url.authority, OPTIONS) as channel,
    ):
        quota = await fill(client, VALUES[value])
        attempts: list[Callable[[], Awaitable[int]]] = [
            partial(by_http, 'v3/kv/range', RANGE),
            partial(by_http, 'v3/kv/txn', TRANSACTION),
            partial(by_grpc, 'Range', {**RANGE}),
            partial(by_grpc, 'Txn', {**TRANSACTION}),
        ]
        if is_ascii:  # `read` returns nothing else
            attempts.append(partial(by_http, 'read', READ))
        await asyncio.gather(*map(read, 2 * attempts))
        print(peak_of([process]))  # noqa: T201 - shown with -s
    assert not [line for line in process.log if 'MemoryError' in line]
