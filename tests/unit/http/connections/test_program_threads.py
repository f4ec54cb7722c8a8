"""Nodes and clients work while jobs of the program take all threads of asyncio's default pool."""

import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from threading import Event

import pytest
import pytest_asyncio

from consensual import Cluster, command
from consensual.http import Client
from consensual.storage import SQLiteStorage
from consensual.testing.free_ports import free_url
from tests.support.host_names import resolve_names

pytestmark = pytest.mark.asyncio
TOKEN = 'sesame'  # noqa: S105 - used only in tests


@dataclass
class Counter:
    number: int = 0

    @command
    def add(self) -> int:
        self.number += 1
        return self.number


@pytest_asyncio.fixture(autouse=True)
async def _full_thread_pool() -> AsyncIterator[None]:
    may_end, pool = Event(), ThreadPoolExecutor(1)
    asyncio.get_running_loop().set_default_executor(pool)
    pool.submit(may_end.wait)
    yield
    may_end.set()


@pytest.mark.more
async def test_cluster_with_host_names_works(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its nodes listen, connect, copy and compare their states, and continue from a snapshot."""
    resolve_names(monkeypatch, lambda _: '127.0.0.1')
    urls = [free_url().with_host(f'{name}.example') for name in 'ab']
    async with asyncio.timeout(60):
        for number in 1, 2:
            clusters = [
                Cluster(url, peers=urls, state=Counter(), data=tmp_path / url.host, token=TOKEN)
                for url in urls
                if url.host is not None
            ]
            await asyncio.gather(*(cluster.start() for cluster in clusters))
            async with Client(urls, token=TOKEN) as client:
                assert await client.object(Counter).add() == number
            node = clusters[0].node
            assert (await node.operations.back_up()).snapshot is not None
            assert (await node.verify()).agreeing == tuple(urls)
            await node.take_snapshot()
            await asyncio.gather(*(cluster.stop() for cluster in clusters))


async def test_second_close_of_a_storage_waits_for_the_first_one(tmp_path: Path) -> None:
    storage = SQLiteStorage(tmp_path / 'node.db')
    async with asyncio.timeout(60):
        await storage.load()
        closing = [storage.close(), storage.close()]
        for each in reversed(closing):
            assert each is not None
            await each
