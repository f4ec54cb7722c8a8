"""Snapshots that a node takes of its own state, to compact its log (§7; design §4, Snapshots).

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio
import logging
import math
from itertools import pairwise
from typing import Any

import pytest

from consensual.raft.core import snapshots
from consensual.raft.errors import (
    InvalidParameters,
    NodeStopped,
    SnapshotFailed,
    SnapshotUnsupported,
    StorageFull,
)
from consensual.storage import MemoryStorage
from tests.support.cluster import ELECTION_TIMEOUT, names_of
from tests.support.ledger import LedgerWithoutSnapshots
from tests.support.marks import in_virtual_time
from tests.support.storages import FaultyStorage
from tests.unit.raft.node.snapshotting_cluster import SNAPSHOT_EVERY, SnapshottingCluster

pytestmark = in_virtual_time


def count_entries(storage: MemoryStorage) -> int:
    """Return how many entries a storage holds."""
    stored = storage.copy_after_crash().load()
    assert stored is not None
    return len(stored.entries)


# Taking a snapshot.


async def test_take_snapshot_compacts_the_log() -> None:
    """The log keeps at most `snapshot_every` entries, for slow followers."""
    storage = MemoryStorage()
    async with SnapshottingCluster('a', snapshot_every=10, storage=storage) as cluster:
        node = cluster['a']
        for number in range(8):
            await node.execute('add', number)
        assert node.status.snapshot_index == 0
        before = count_entries(storage)
        await node.take_snapshot()
        status = node.status
        assert status.snapshot_index == status.applied_index == status.last_index
        for number in range(8, 30):
            await node.execute('add', number)
        await node.take_snapshot()
        assert node.status.snapshot_index == node.status.last_index
        # Without compaction, there would be 22 more entries than before.
        assert count_entries(storage) <= 10 < before + 22
        assert await node.execute('add', 30) == 31


@pytest.mark.more
async def test_members_copy_a_large_state_at_different_moments(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """So a majority is never busy with snapshots."""
    monkeypatch.setattr(snapshots, 'LARGE_SNAPSHOT', 1)
    taken: dict[str, list[int]] = {name: [] for name in 'abc'}
    async with SnapshottingCluster('abc', snapshot_every=12, heartbeat=0.5) as cluster:
        for number in range(90):
            await cluster['a'].execute('add', number)
            await asyncio.sleep(1)
            for name, indexes in taken.items():
                if (index := cluster[name].status.snapshot_index) not in indexes:
                    indexes.append(index)
    later = [index for indexes in taken.values() for index in indexes[3:]]
    assert len(later) >= 9
    assert min(after - before for before, after in pairwise(sorted(later))) >= 3


async def test_snapshot_is_durable_when_take_snapshot_returns() -> None:
    storage = MemoryStorage(durable_after=lambda: asyncio.sleep(0.1))
    async with SnapshottingCluster('a', storage=storage) as cluster:
        node = cluster['a']
        await node.execute('add', 0)
        await node.take_snapshot()
        stored = storage.copy_after_crash().load()
        assert stored is not None
        assert stored.snapshot is not None
        assert stored.snapshot.index == node.status.snapshot_index


async def test_take_snapshot_returns_while_commands_go_on() -> None:
    """With a steady load, there is always an entry that is not durable yet."""
    storage = MemoryStorage(durable_after=lambda: asyncio.sleep(0.1))
    async with SnapshottingCluster('a', storage=storage) as cluster:
        node = cluster['a']
        await node.execute('add', 0)

        async def load() -> None:
            async with asyncio.TaskGroup() as writes:
                for number in range(1, 200):
                    writes.create_task(node.execute('add', number))
                    await asyncio.sleep(0.01)

        loading = asyncio.create_task(load())
        await asyncio.sleep(0.05)
        async with asyncio.timeout(1):
            await node.take_snapshot()
        assert node.status.snapshot_index > 0
        assert not loading.done()
        await loading


async def test_snapshot_right_after_a_restart_is_taken_or_raises() -> None:
    """The node has its state, but does not know yet that these entries are committed."""
    async with SnapshottingCluster('abc') as cluster:
        node = cluster['a']
        assert await node.execute('add', 1) == 1
        await node.stop()
        await node.start()
        with pytest.raises(SnapshotFailed, match='has just started'):
            await node.take_snapshot()
        await node.ensure_linearizable()
        await node.take_snapshot()
        assert node.status.snapshot_index == node.status.applied_index


async def test_nodes_take_snapshots_automatically() -> None:
    """Each node takes one whenever it has applied `snapshot_every` more entries."""
    async with SnapshottingCluster('abc') as cluster:
        await cluster.fill('b', count=5 * SNAPSHOT_EVERY)
        await cluster.until_equal()
        await cluster.until(
            lambda: all(ledger.snapshots >= 4 for ledger in cluster.ledgers.values())
        )
        for node in cluster.nodes.values():
            status = node.status
            assert status.last_index - status.snapshot_index < 2 * SNAPSHOT_EVERY
            assert cluster.ledgers[cluster.name_of(node)].snapshots <= 8


async def test_take_snapshot_works_on_every_node() -> None:
    """`take_snapshot` does nothing if there are no new entries since the last snapshot, or none."""
    async with SnapshottingCluster('abc', snapshot_every=1000) as cluster:
        await cluster.fill('a', count=3)
        await cluster.until_equal()
        for node in cluster.nodes.values():
            await node.take_snapshot()
            index = node.status.snapshot_index
            await node.take_snapshot()
            assert index == node.status.snapshot_index == node.status.applied_index
        await cluster.make('d').take_snapshot()
        assert cluster['d'].status.snapshot_index == 0


async def test_snapshot_contains_all_commands_that_were_applied_before_the_call() -> None:
    """If a snapshot is in progress, the call waits for the next one. Concurrent calls share it.

    Commands are applied meanwhile, because a copy of the state is encoded in another thread.
    """
    async with SnapshottingCluster('a', snapshot_every=1000) as cluster:
        await cluster.fill('a', count=3)
        cluster.executor.pause()
        calls = [asyncio.create_task(cluster['a'].take_snapshot())]
        await asyncio.sleep(ELECTION_TIMEOUT)
        await cluster.fill('a', count=3)
        seen = cluster['a'].status.applied_index
        calls += [asyncio.create_task(cluster['a'].take_snapshot()) for _ in range(2)]
        await asyncio.sleep(ELECTION_TIMEOUT)
        assert not any(call.done() for call in calls)
        cluster.executor.resume()
        await asyncio.gather(*calls)
        assert cluster['a'].status.snapshot_index == seen
        assert cluster.ledgers['a'].snapshots == 2


async def test_snapshot_waits_for_the_running_processor() -> None:
    """While an async processor runs, the state may be half changed."""
    async with SnapshottingCluster('a', snapshot_every=1000) as cluster:
        cluster.ledgers['a'].gate.clear()
        command = asyncio.create_task(cluster['a'].execute('add when open', 0, timeout=60))
        await asyncio.sleep(ELECTION_TIMEOUT)
        call = asyncio.create_task(cluster['a'].take_snapshot())
        await asyncio.sleep(ELECTION_TIMEOUT)
        assert cluster.ledgers['a'].snapshots == 0
        cluster.ledgers['a'].gate.set()
        await asyncio.gather(command, call)
        assert cluster['a'].status.snapshot_index == cluster['a'].status.applied_index


@pytest.mark.parametrize('every', [0, -1, 1.5, '10', None])
async def test_invalid_snapshot_every_raises_invalid_parameters(every: Any) -> None:
    with pytest.raises(InvalidParameters, match='snapshot_every'):
        SnapshottingCluster('').make('a', snapshot_every=every)


# Snapshots that cannot be taken.


@pytest.mark.parametrize('machine', [None, LedgerWithoutSnapshots()])
async def test_node_warns_once_if_its_state_machine_does_not_support_snapshots(
    machine: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """The node keeps its whole log."""
    caplog.set_level(logging.WARNING)
    async with SnapshottingCluster('') as cluster:
        processors = {'add': bool} if machine is None else {}
        node = cluster.make('a', state_machine=machine, processors=processors)
        assert await node.solo() is None
        for number in range(6 * SNAPSHOT_EVERY):
            await node.execute('add', number)
        assert [text for text in caplog.messages if 'cannot compact its log' in text] == [
            'a cannot compact its log, which will keep growing: its state machine has no '
            'snapshot() and restore()'
        ]
        with pytest.raises(SnapshotUnsupported, match='snapshot'):
            await node.take_snapshot()
        assert node.status.snapshot_index == 0
        await node.execute('add', 0)


def _fail() -> Any:
    raise ValueError('not now')


@pytest.mark.parametrize(
    'state',
    [
        _fail,
        lambda: [math.nan],
        lambda: {1, 2},
        lambda: {1: 2},
        object,
        lambda: {'deep': [{'in': b'it'}]},
    ],
    ids=['raises', 'nan', 'set', 'int key', 'object', 'bytes'],
)
async def test_node_keeps_its_log_if_a_snapshot_fails(
    state: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """The node continues to run, and the next snapshot can succeed."""
    async with SnapshottingCluster('a', snapshot_every=1000) as cluster:
        await cluster.fill('a', count=3)
        cluster.ledgers['a'].on_snapshot = state
        with pytest.raises(SnapshotFailed):
            await cluster['a'].take_snapshot()
        assert cluster['a'].status.snapshot_index == 0
        assert cluster['a'].status.failure is None
        await cluster.fill('a', count=3)
        assert 'snapshot failed, so the log was not compacted' in caplog.text
        cluster.ledgers['a'].on_snapshot = lambda: None
        await cluster['a'].take_snapshot()
        assert cluster['a'].status.snapshot_index == cluster['a'].status.applied_index


async def test_automatic_snapshot_that_failed_is_retried_after_more_entries() -> None:
    """The node tries again after `snapshot_every` more entries."""
    async with SnapshottingCluster('a') as cluster:
        cluster.ledgers['a'].on_snapshot = _fail
        await cluster.fill('a', count=10 * SNAPSHOT_EVERY)
        assert 8 <= cluster.ledgers['a'].snapshots <= 12
        assert cluster['a'].status.snapshot_index == 0


async def test_result_that_cannot_be_compared_does_not_prevent_a_snapshot() -> None:
    """Recent results are in the session table, which is part of the snapshot."""
    async with SnapshottingCluster('abc', snapshot_every=1000) as cluster:
        await cluster['a'].execute('return an incomparable', 0)
        for node in cluster.nodes.values():
            await node.take_snapshot()
        assert all(node.status.failure is None for node in cluster.nodes.values())
        assert await cluster['b'].execute('add', 1) == 2


# Interrupted snapshots.


async def test_stop_while_a_snapshot_is_encoded_cancels_it() -> None:
    """After the next start, snapshots can be taken again."""
    async with SnapshottingCluster('a') as cluster:
        node = cluster['a']
        await cluster.fill('a', count=3)
        cluster.executor.pause()
        call = asyncio.create_task(node.take_snapshot())
        await asyncio.sleep(ELECTION_TIMEOUT)
        await node.stop()
        with pytest.raises(NodeStopped):
            await call
        cluster.executor.resume()
        await node.start()
        await node.execute('add', 3)
        await node.take_snapshot()
        assert cluster.ledgers['a'].entries == [0, 1, 2, 3]


async def test_snapshot_is_completed_if_its_caller_is_cancelled() -> None:
    async with SnapshottingCluster('a', snapshot_every=1000) as cluster:
        await cluster.fill('a', count=3)
        cluster.executor.pause()
        call = asyncio.create_task(cluster['a'].take_snapshot())
        await asyncio.sleep(ELECTION_TIMEOUT)
        call.cancel()
        await asyncio.wait([call])
        cluster.executor.resume()
        await cluster.until(lambda: cluster['a'].status.snapshot_index > 0)


async def test_reset_while_a_snapshot_is_encoded_discards_it() -> None:
    """The snapshot contains data that the reset has erased."""
    async with SnapshottingCluster('a', snapshot_every=1000) as cluster:
        node = cluster['a']
        await cluster.fill('a', count=3)
        cluster.executor.pause()
        call = asyncio.create_task(node.take_snapshot())
        await asyncio.sleep(ELECTION_TIMEOUT)
        await node.operations.leave()
        await node.operations.reset()
        cluster.executor.resume()
        await call
        assert node.status.snapshot_index == 0
        assert await node.solo() is None
        assert await node.execute('add', 'x') == 1


async def test_reset_erases_the_snapshot() -> None:
    """The reset also resets the state machine."""
    async with SnapshottingCluster('a') as cluster:
        await cluster.fill('a')
        await cluster['a'].take_snapshot()
        await cluster['a'].operations.leave()
        await cluster['a'].operations.reset()
        assert cluster['a'].status.snapshot_index == 0
        assert cluster.ledgers['a'].entries == []
        assert cluster.ledgers['a'].resets == 1


@pytest.mark.parametrize('is_leader', [True, False])
async def test_full_disk_during_a_snapshot_stops_the_node(is_leader: bool) -> None:
    """The other nodes continue. The node can be started again when there is space."""
    storages = {name: FaultyStorage() for name in 'abc'}
    async with SnapshottingCluster('abc', storages=storages, snapshot_every=1000) as cluster:
        await cluster.fill('a', count=3)
        await cluster.until_equal()
        name = cluster.name_of(cluster.leader if is_leader else cluster.followers[0])
        storages[name].snapshot_error = StorageFull('no room')
        with pytest.raises(StorageFull, match='no room'):
            await cluster[name].take_snapshot()
        await cluster.until(lambda: cluster[name].status.failure is not None)
        assert str(cluster[name].status.failure).startswith('StorageFull: no room')
        assert cluster[name].status.role == 'detached'
        rest = [other for other in 'abc' if other != name]
        await cluster.until_led(rest)
        assert await cluster[rest[0]].execute('add', 'on') == 4
        storages[name].snapshot_error = None
        await cluster[name].start()
        await cluster.until_equal()
        assert cluster.ledgers[name].entries == cluster.ledgers[rest[0]].entries
        assert names_of(cluster[name].status.voters) == 'abc'


@pytest.mark.more
async def test_members_take_turns_if_the_size_of_the_log_decides(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Here the log needs many times `snapshot_every` entries to reach half of the snapshot."""
    monkeypatch.setattr(snapshots, 'LARGE_SNAPSHOT', 1)
    taken: set[tuple[int, str]] = set()
    async with SnapshottingCluster('abc', snapshot_every=3, heartbeat=0.5) as cluster:
        await cluster['a'].execute('add', 'x' * 8000)
        for number in range(120):
            await cluster['a'].execute('add', number)
            await asyncio.sleep(0.6)
            taken |= {(cluster[name].status.snapshot_index, name) for name in 'abc'}
    later = sorted(index for index, _ in taken if index > 20)
    assert len(later) >= 6
    assert min(after - before for before, after in pairwise(later)) >= 3
