"""A node waits while the process before it still has its files."""

import asyncio
import logging

import pytest

from consensual._host.takeover import TAKEOVER_TIMEOUT
from consensual.raft import Node, communication
from consensual.raft.errors import NodeStopped, StorageLocked
from consensual.storage import MemoryStorage
from tests.support.cluster import NodeCluster
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = [*in_virtual_time, needs_virtual_time]


async def test_node_starts_as_soon_as_its_files_are_free(caplog: pytest.LogCaptureFixture) -> None:
    """The log says at once what it waits for, and only once."""
    storage = MemoryStorage()
    async with NodeCluster('', idle='a', storage=storage) as cluster:
        assert await cluster['a'].solo() is None
        started = asyncio.create_task(cluster.make('b', storage=storage).start())
        await asyncio.sleep(TAKEOVER_TIMEOUT / 2)
        assert not started.done()
        texts = [it.getMessage() for it in caplog.records if it.levelno == logging.WARNING]
        assert len(texts) == 1
        assert 'is in use' in texts[0]
        await cluster['a'].stop()
        with pytest.raises(Exception, match='holds the data of a'):  # it could read them
            await started


async def test_node_gives_up_if_its_files_stay_in_use() -> None:
    storage = MemoryStorage()
    async with NodeCluster('', idle='a', storage=storage) as cluster:
        assert await cluster['a'].solo() is None
        began_at = asyncio.get_running_loop().time()
        with pytest.raises(StorageLocked):
            await cluster.make('b', storage=storage).start()
        waited = asyncio.get_running_loop().time() - began_at
        assert TAKEOVER_TIMEOUT <= waited < TAKEOVER_TIMEOUT + 1
        assert 'in use' in str(await cluster['b'].solo())


async def test_stop_ends_the_wait_for_files_that_are_in_use() -> None:
    storage = MemoryStorage()
    async with NodeCluster('a', storage=storage) as cluster:
        call = asyncio.create_task(cluster.make('b', storage=storage).operations.solo())
        await asyncio.sleep(1)
        async with asyncio.timeout(0.5):
            await cluster['b'].stop()
        with pytest.raises(NodeStopped):
            await call


async def test_cancelled_entry_does_not_take_the_files_later() -> None:
    storage = MemoryStorage()
    async with NodeCluster('a', storage=storage) as cluster:
        old = cluster['a']
        new = Node.from_url(old.url, sender=communication.Sender([], {}), storage=storage)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1), new:
                pass
        await old.stop()
        await asyncio.sleep(1)
        await old.start()


async def test_retried_entry_uses_the_load_of_a_cancelled_one() -> None:
    class SlowStorage(MemoryStorage):
        async def load(self):
            await asyncio.sleep(1)
            return super().load()

    node = Node.from_url('memory://a', sender=communication.Sender([], {}), storage=SlowStorage())
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.7), node:
            pass
    async with asyncio.timeout(0.7), node:
        assert await node.solo() is None
