"""`serve` with little memory and a full quota, under many writers of large values."""

import asyncio
import re
from base64 import b64encode
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from io import BytesIO
from pathlib import Path
from time import monotonic

from aiohttp import ClientError, ClientSession
from grpc import StatusCode, aio
from msgspec import Raw
from msgspec.json import encode
from yarl import URL

from consensual import Client
from consensual.etcd.grpc.messages import class_of
from consensual.raft.errors import ConsensualError, Overloaded, ProcessorFailed
from tests.support.etcd.grpc_connection import OPTIONS
from tests.support.processes.cluster import (
    Process,
    ProcessCluster,
    free_urls,
    started_cluster,
    wait_until,
)

MIB = 1 << 20
MEMORY, LEAST_QUOTA = 512 * MIB, 64 * MIB
TIMEOUT = 30
"""Of each write, in seconds."""

VALUES = {'ascii': 'x' * 1_000_000, 'emoji': 'x' * 999_996 + '😀', 'cyrillic': 'я' * 500_000}
KEYS = *map(str, range(12)), 'new a', 'new b', 'new c'
"""The keys of the writers. Most exist; the quota has no room for the others."""

DONE, REFUSED = 'done', 'refused'  # by overload, or by the quota

Write = Callable[[bytes], Awaitable[str]]
"""Sends a request, and returns `DONE`, `REFUSED`, or the name of another outcome."""


@asynccontextmanager
async def by_http(url: URL, *refusals: int) -> AsyncIterator[Write]:
    async def write(request: bytes) -> str:
        try:
            async with session.post(url, data=BytesIO(request)) as response:
                await response.read()
        except ClientError as error:
            return type(error).__name__
        if response.status in refusals:
            return REFUSED
        return DONE if response.ok else str(response.status)

    async with ClientSession() as session:
        yield write


@asynccontextmanager
async def by_grpc(url: URL) -> AsyncIterator[Write]:
    async def write(request: bytes) -> str:
        try:
            await channel.unary_unary('/etcdserverpb.KV/Put')(request, timeout=TIMEOUT)
        except aio.AioRpcError as error:
            is_refused = error.code() == StatusCode.RESOURCE_EXHAUSTED
            return REFUSED if is_refused else error.code().name
        return DONE

    async with aio.insecure_channel(url.authority, OPTIONS) as channel:
        yield write


@asynccontextmanager
async def by_client(url: URL) -> AsyncIterator[Write]:
    async def write(request: bytes) -> str:
        try:
            await client.execute('put', Raw(request))
        except (Overloaded, ProcessorFailed):
            return REFUSED
        except ConsensualError as error:
            return type(error).__name__
        return DONE

    async with Client([url], timeout=TIMEOUT) as client:
        yield write


ROUTES = {
    'rest': lambda url: by_http(url / 'put' % {'timeout': TIMEOUT}, 422, 503),
    'json': lambda url: by_http(url / 'v3/kv/put', 429),
    'grpc': by_grpc,
    'client': by_client,
}


def request_for(route: str, key: str, value: str) -> bytes:
    """Return a put. Those of all routes store the same bytes."""
    fields = {'key': key.encode(), 'value': encode(value)}
    if route == 'grpc':
        return class_of('.etcdserverpb.PutRequest')(**fields).SerializeToString()
    if route == 'json':
        return encode({name: b64encode(data).decode() for name, data in fields.items()})
    return encode({'key': key, 'value': value})


async def fill(client: Client, value: str) -> int:
    """Write until the quota is used up; return the quota."""

    async def find_quota() -> int:
        return (await client.query('quota'))['limit']

    await wait_until(find_quota, 60)
    quota = await find_quota()
    for number in range(quota // 1_000_000 + 1):
        try:
            await client.execute('put', {'key': str(number), 'value': value})
        except ProcessorFailed:
            break
    assert (await client.query('quota'))['is_exceeded']
    return quota


async def rush(
    cluster: ProcessCluster, routes: Sequence[str], value: str, seconds: float
) -> Counter[str]:
    """Write by one connection for each item of `routes`, and take a snapshot. Count outcomes."""
    url, outcomes = (await cluster.leader()).url, Counter[str]()
    requests = {it: [request_for(it, key, value) for key in KEYS] for it in {*routes}}
    end = monotonic() + seconds

    async def keep_writing(write: Write, request: bytes) -> None:
        while True:
            outcome = await write(request)
            outcomes[outcome] += 1
            if monotonic() >= end:
                return
            await asyncio.sleep(0 if outcome == DONE else 1)

    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        for number, route in enumerate(routes):
            write = await stack.enter_async_context(ROUTES[route](url))
            tasks.create_task(keep_writing(write, requests[route][number % len(KEYS)]))
        await wait_until(lambda: outcomes[DONE], 2 * TIMEOUT)
        await cluster.client.ask_one(url, 'POST', '/snapshot', timeout=120.0)
    return outcomes


def peak_of(processes: Sequence[Process]) -> str:
    """Return the largest resident memory that one of the processes has had."""
    text = ''.join(Path(f'/proc/{each.pid}/status').read_text() for each in processes)
    peak = max(map(int, re.findall(r'VmHWM:\s*(\d+)', text)))
    return f'peak so far {peak >> 10} MiB'


async def run(
    folder: Path,
    report: Callable[[str], None],
    *,
    rushes: Sequence[str],
    writers: int,
    seconds: float,
    value: str,
    nodes: int,
) -> None:
    """Fill the store, rush it, and restart its nodes. Raises `AssertionError`.

    rushes: each is one of `ROUTES`, or 'mixed'.
    """
    limit = 'prlimit', f'--data={MEMORY}', '--core=0'
    processes = [Process(url, folder / str(url.port), wrapper=limit) for url in free_urls(nodes)]
    async with (
        started_cluster(processes) as cluster,
        Client([each.url for each in processes], timeout=60) as client,
    ):
        quota = await fill(client, VALUES[value])
        report(f'quota {quota // MIB} MiB, full; {peak_of(processes)}')
        for name in rushes:
            routes = ([*ROUTES] if name == 'mixed' else [name]) * writers
            before = (await client.query('leases'))['revision']
            outcomes = await rush(cluster, routes[:writers], VALUES[value], seconds)
            report(f'{name}: {dict(outcomes)}; {peak_of(processes)}')
            written = (await client.query('leases'))['revision'] - before
            assert outcomes[DONE] <= written <= outcomes.total() - outcomes[REFUSED]
        stored = await client.query('hash', {})
        assert all(each.is_running for each in processes)
        await asyncio.gather(*(each.kill() for each in processes))
        await asyncio.gather(*(each.start() for each in processes))
        await wait_until(cluster.has_converged, 120)
        assert (await client.query('hash', {}))['hash'] == stored['hash']
        report(f'restarted with the same data; {peak_of(processes)}')
        assert not [line for each in processes for line in each.log if 'MemoryError' in line]
        assert quota >= LEAST_QUOTA
