"""A node with little memory responds to requests at and beyond its limits, by every route."""

import json
import sys
from base64 import b64encode
from collections.abc import Awaitable, Callable
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import Any

import psutil
import pytest
from aiohttp import ClientSession
from grpc import aio

from consensual.etcd.grpc import messages
from consensual.etcd.requests import TOTAL_LIMIT
from consensual.http import Client
from consensual.raft.errors import ConsensualError, ProcessorFailed
from consensual.testing.free_ports import free_url
from tests.support.etcd.grpc_connection import OPTIONS
from tests.support.processes.cluster import Process, started_cluster

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != 'linux', reason='only Linux has prlimit'),
]

CAP = 512 << 20
ALL = {'key': '\0', 'end': '\0'}
ETCD_ALL = {'key': 'AA==', 'range_end': 'AA=='}


def nested(*widths: int) -> dict[str, Any]:
    """Return a transaction of etcd with so many steps at each level. The last ones read a key."""
    width, *rest = widths
    step = {'request_txn': nested(*rest)} if rest else {'request_range': {'key': 'eA=='}}
    return {'success': [step] * width}


NATIVE: dict[str, tuple[str, Any, bool]] = {
    'read of all keys': ('read', {'success': [{'op': 'range', **ALL}]}, True),
    '500 reads of all keys': ('read', {'success': [{'op': 'range', **ALL}] * 500}, False),
    'comparison of all keys': ('transaction', {'compare': [ALL | {'relation': '>'}]}, True),
    '15,000 of them': ('transaction', {'compare': [ALL | {'relation': '>'}] * 15_000}, False),
    '60,000 comparisons of one key': ('transaction', {'compare': [{'key': 'x'}] * 60_000}, True),
    'longest range': ('range', {'prefix': '', 'limit': 10_000}, True),
    'longer range': ('range', {'prefix': '', 'limit': 10_001}, False),
    'largest value': ('put', {'key': 'large', 'value': 'x' * 1_048_000}, True),
    'larger value': ('put', {'key': 'large', 'value': 'x' * 1_049_000}, False),
    'put beyond the quota': ('put', {'key': 'new', 'value': 'x' * 1_000_000}, False),
}
"""By name: the command or query, its parameters, and whether it succeeds."""

ETCD: dict[str, tuple[str, dict[str, Any], bool]] = {
    'range of all keys': ('Range', ETCD_ALL, True),
    '128 of them': ('Txn', {'success': [{'request_range': ETCD_ALL}] * 128}, False),
    '128 comparisons of all keys': ('Txn', {'compare': [ETCD_ALL | {'result': 1}] * 128}, False),
    'most steps': ('Txn', nested(20, 20, TOTAL_LIMIT // 400 - 2), True),
    'more steps': ('Txn', nested(36, 36, 36), False),
    'put beyond the quota': (
        'Put',
        {'key': 'bmV3', 'value': b64encode(bytes(10**6)).decode()},
        False,
    ),
}


async def fill(client: Client) -> None:
    """Write small keys, and then large values until the quota refuses them."""
    await client.execute('put', {'key': 'large', 'value': 'x' * 1_048_000})
    for part in range(20):
        puts = [{'op': 'put', 'key': f'k{part}-{number}'} for number in range(1000)]
        await client.execute('transaction', {'success': puts})
    with pytest.raises(ProcessorFailed, match='quota'):  # noqa: PT012 - one of them is refused
        for number in range(CAP // 500_000):
            await client.execute('put', {'key': f'v{number}', 'value': 'x' * 500_000})


async def test_each_request_takes_less_than_a_second(tmp_path: Path) -> None:
    """This counts the node's CPU time, which depends little on what else the machine does."""
    url, grpc_url = free_url(), free_url()
    process = Process(
        url, tmp_path, wrapper=['prlimit', f'--data={CAP}'], flags=['--grpc', grpc_url.authority]
    )
    seconds: dict[str, float] = {}

    async def check(name: str, send: Callable[[], Awaitable[bool]], *, succeeds: bool) -> None:
        before = sum(psutil.Process(process.pid).cpu_times()[:2])
        assert await send() is succeeds, name
        seconds[name] = round(sum(psutil.Process(process.pid).cpu_times()[:2]) - before, 2)

    async with (
        started_cluster([process]),
        Client([url], timeout=30) as client,
        ClientSession() as session,
        aio.insecure_channel(grpc_url.authority, OPTIONS) as channel,
    ):

        async def by_http(path: str, body: Any) -> bool:
            data = BytesIO(json.dumps(body, separators=(',', ':')).encode())
            async with session.post(url / path, data=data) as response:
                await response.read()
                assert response.status < 500
                return response.status == 200

        async def by_client(name: str, parameters: Any) -> bool:
            try:
                await (client.query if name in ('read', 'range') else client.execute)(
                    name, parameters
                )
            except ConsensualError:
                return False
            return True

        async def by_grpc(name: str, fields: dict[str, Any]) -> bool:
            path = f'/etcdserverpb.KV/{name}'
            try:
                await channel.unary_unary(path)(
                    messages.encode(messages.METHODS[path].request, fields)
                )
            except aio.AioRpcError:
                return False
            return True

        await fill(client)
        for name, (action, parameters, succeeds) in NATIVE.items():
            await check(f'REST: {name}', partial(by_http, action, parameters), succeeds=succeeds)
            fits = succeeds and name != 'read of all keys'  # more than a result may have
            await check(f'Client: {name}', partial(by_client, action, parameters), succeeds=fits)
        for name, (method, fields, succeeds) in ETCD.items():
            path = f'v3/kv/{method.lower()}'
            await check(f'JSON: {name}', partial(by_http, path, fields), succeeds=succeeds)
            await check(f'gRPC: {name}', partial(by_grpc, method, fields), succeeds=succeeds)
        for _ in range(CAP // 10**6):  # this fills only the log and the history, which have limits
            await client.execute('put', {'key': 'large', 'value': 'y' * 1_048_000})
        assert await client.execute('delete', {'key': 'large'}) == {'deleted': True}
    print(seconds)  # noqa: T201 - shown with -s
    assert max(seconds.values()) < 1
    assert not any('MemoryError' in line for line in process.log)
