"""Storages that store snapshots separately, without delaying the log (`SnapshotStaging`)."""

import asyncio
from typing import Any

import pytest

from consensual.raft import Write
from consensual.raft.errors import NodeStopped, StorageFailed
from consensual.storage import MemoryStorage
from tests.support.cluster import NodeCluster
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


class StagingStorage(MemoryStorage):
    """A storage that stages snapshots, and lists the steps in `steps`.

    Staging waits until `open` is set, and then fails if `error` is set.
    """

    def __init__(self) -> None:
        super().__init__()
        self.open = asyncio.Event()
        self.open.set()
        self.error: BaseException | None = None
        self.steps: list[str] = []
        self.staged = b''

    async def stage(self, data: bytes) -> None:
        self.steps.append('staging')
        try:
            await self.open.wait()
        except asyncio.CancelledError:
            self.steps.append('cancelled')
            raise
        if self.error is not None:
            raise self.error
        self.staged = data
        self.steps.append('staged')

    def write(self, write: Write) -> Any:
        if write.snapshot is not None:
            assert write.snapshot.data is self.staged
            self.steps.append('written')
        return super().write(write)

    def close(self) -> None:
        self.steps.append('closed')
        super().close()


async def start_lone_node(cluster: NodeCluster) -> StagingStorage:
    """Start a cluster of one node, a, which has applied a command. Return its storage."""
    storage = StagingStorage()
    cluster.make('a', storage=storage)
    cluster.before_stop = storage.open.set
    assert await cluster['a'].solo() is None
    assert await cluster['a'].execute('add', 'first') == 1
    return storage


async def test_snapshot_is_staged_before_the_write_that_refers_to_it() -> None:
    async with NodeCluster('') as cluster:
        storage = await start_lone_node(cluster)
        await cluster['a'].take_snapshot()
        assert storage.steps == ['staging', 'staged', 'written']
        assert b'first' in storage.staged


async def test_commands_are_committed_while_a_snapshot_is_staged() -> None:
    """The snapshot contains only the commands that were applied when it was taken."""
    async with NodeCluster('') as cluster:
        storage = await start_lone_node(cluster)
        storage.open.clear()
        covered = cluster['a'].status.applied_index
        taking = asyncio.create_task(cluster['a'].take_snapshot())
        for number in range(2, 50):
            assert await cluster['a'].execute('add', number) == number
        assert storage.steps == ['staging']
        assert not taking.done()
        assert cluster['a'].status.snapshot_index == 0
        storage.open.set()
        await taking
        assert cluster['a'].status.snapshot_index == covered


@pytest.mark.parametrize('error', [OSError(5, 'no disk'), asyncio.CancelledError()])
async def test_node_stops_if_staging_fails(error: BaseException) -> None:
    """docs/design.md §4, Storage: nothing is acknowledged after a failed write."""
    async with NodeCluster('') as cluster:
        storage = await start_lone_node(cluster)
        storage.error = error
        with pytest.raises(StorageFailed, match='a write failed'):
            await cluster['a'].take_snapshot()
        with pytest.raises(StorageFailed, match='a write failed'):
            await cluster['a'].execute('add', 'second')


async def test_stop_cancels_staging_before_it_closes_the_storage() -> None:
    async with NodeCluster('') as cluster:
        storage = await start_lone_node(cluster)
        storage.open.clear()
        taking = asyncio.create_task(cluster['a'].take_snapshot())
        await cluster.until(lambda: storage.steps)
        await cluster['a'].stop()
        assert storage.steps == ['staging', 'cancelled', 'closed']
        with pytest.raises(NodeStopped):
            await taking
