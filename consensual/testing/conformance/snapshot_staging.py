"""`SnapshotStagingConformance`: tests of `SnapshotStaging.stage`, an optional part of a storage.

To *stage* means to store the data of a large snapshot ahead of the write that contains it.
The tests are part of `StorageConformance`, and are skipped for a storage without this method.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from consensual.raft.interfaces import SnapshotStaging
from consensual.testing.conformance.storage_under_test import (
    HARD_STATE,
    StorageUnderTest,
    entries_of,
    entry_of,
    snapshot_of,
)

SIZE = 3_000_000
"""Bytes of the staged data: enough for a storage that stores them in pieces."""


class SnapshotStagingConformance:
    """Mixin of `StorageConformance`, which has the hooks that these tests call."""

    async def test_staged_snapshot_is_loaded_as_it_was_written(self) -> None:
        """A write refers to staged data by having the same `bytes` object in its snapshot."""
        async with _staging_storage(self) as storage:
            for content in (b'short', b'a' * SIZE, b'b' * SIZE):
                await asyncio.gather(
                    _stage(storage, content), storage.append(entry_of('meanwhile'))
                )
                await storage.write(snapshot=snapshot_of(1, content))
                await storage.reopen_and_check('a snapshot whose data were staged')

    async def test_staged_data_do_not_replace_another_snapshot(self) -> None:
        """The write that refers to staged data may never come, or have other data."""
        staged, other = b'staged' * (SIZE // 6), b'other ' * (SIZE // 6)
        async with _staging_storage(self) as storage:
            await storage.write(HARD_STATE, 1, entries_of(5), snapshot_of(3))
            await _stage(storage, staged)
            await storage.reopen_and_check('a snapshot, then staged data without a write')
            await _stage(storage, staged)
            await storage.write(snapshot=snapshot_of(4, other))
            await storage.reopen_and_check('a snapshot with other data than the staged ones')
            staging = asyncio.ensure_future(_stage(storage, staged))
            await asyncio.sleep(0)
            staging.cancel()
            await asyncio.wait([staging])
            await storage.reopen_and_check('a snapshot, then a call of stage that was cancelled')

    async def test_staged_snapshot_survives_a_crash(self) -> None:
        """Staged data must be durable when the write that refers to them is."""
        async with _staging_storage(self) as storage:
            await storage.write(HARD_STATE, 1, entries_of(5), snapshot_of(3))
            content = bytes(SIZE)
            await _stage(storage, content)
            await storage.crash_and_check('a crash after data were staged')
            await _stage(storage, content)
            await storage.write(snapshot=snapshot_of(4, content), log_start=5)
            await storage.crash_and_check('a crash after a staged snapshot was written')


@asynccontextmanager
async def _staging_storage(suite: Any) -> AsyncIterator[StorageUnderTest]:
    """Open a new storage. Skip the test if it has no method `stage`."""
    async with StorageUnderTest(suite) as storage:
        if not isinstance(storage.opened, SnapshotStaging):
            pytest.skip('the storage has no method stage, which is optional')
        yield storage


async def _stage(storage: StorageUnderTest, data: bytes) -> None:
    assert isinstance(storage.opened, SnapshotStaging)
    await storage.opened.stage(data)
