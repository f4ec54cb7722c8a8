"""Unusual storages: falsy ones, ones with invalid data, and ones that stall."""

import asyncio
from typing import Any

import pytest

from consensual.storage import MemoryStorage
from tests.support.cluster import NodeCluster
from tests.support.marks import in_virtual_time
from tests.support.storages import FaultyStorage, Gate

pytestmark = in_virtual_time


class StorageWithLength(FaultyStorage):
    """A storage with a length. It is falsy until something is written."""

    def __len__(self) -> int:
        return self.writes


async def test_storage_that_is_falsy_is_used() -> None:
    """The node must not take a falsy storage for a missing argument."""
    storage = StorageWithLength()
    async with NodeCluster('a', storage=storage):
        assert len(storage)


class StorageWithInvalidData(MemoryStorage):
    """A storage that loads invalid data while `is_invalid` is set."""

    is_invalid = True

    def load(self) -> Any:
        stored = super().load()
        return 'invalid data' if self.is_invalid else stored


async def test_storage_is_closed_if_start_fails_on_invalid_data() -> None:
    """A storage is locked while a node uses it. The next start needs it again."""
    storage = StorageWithInvalidData()
    async with NodeCluster('') as cluster:
        cluster.make('a', storage=storage)
        with pytest.raises(AttributeError):
            await cluster['a'].start()
        storage.is_invalid = False
        assert await cluster['a'].solo() is None


@pytest.mark.parametrize('seconds', [1.5, 3.0])
async def test_leader_stays_leader_while_disks_of_followers_stall(seconds: float) -> None:
    """docs/design.md §4, Stalled disks: followers answer heartbeats before their write is durable.

    The disks stall for longer than the timeout of a message. So the messages with the entry time
    out, and the leader sends the entry again with each heartbeat.
    """
    gate = Gate()
    storages = {name: MemoryStorage(durable_after=gate) for name in 'bc'}
    async with NodeCluster('abc', storages=storages) as cluster:
        await cluster.until_equal()
        gate.open.clear()
        call = asyncio.ensure_future(cluster['a'].execute('add', 1, timeout=60))
        await asyncio.sleep(seconds)
        role = cluster['a'].status.role
        gate.open.set()
        await call
        assert role == 'leader'
