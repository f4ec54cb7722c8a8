"""`MemoryStorage` with delayed writes. `integration/conformance` has the rules of all storages."""

import asyncio

import pytest

import consensual.storage
from consensual.raft.errors import StorageFailed, StorageLocked
from consensual.storage import MemoryStorage
from tests.support.sqlite.sqlite_files import append, count_commands


@pytest.mark.asyncio
async def test_delayed_write_is_durable_only_if_its_awaitable_succeeds() -> None:
    async def sync() -> None:
        await asyncio.sleep(0)
        if failures:
            raise failures.pop()

    failures = [StorageFailed('the disk failed')]
    storage = MemoryStorage(durable_after=sync)
    with pytest.raises(StorageFailed):
        await storage.write(append(1))
    assert storage.copy_after_crash().load() is None
    await storage.write(append(1))
    assert count_commands(storage.copy_after_crash().load()) == 1


def test_storage_has_one_owner_at_a_time() -> None:
    storage = MemoryStorage()
    storage.load()
    with pytest.raises(StorageLocked):
        storage.load()
    storage.close()
    assert storage.load() is None


def test_package_has_no_attribute_for_an_unknown_name() -> None:
    """Otherwise `from consensual.storage import backup` would not import that module."""
    assert not hasattr(consensual.storage, 'unknown')
