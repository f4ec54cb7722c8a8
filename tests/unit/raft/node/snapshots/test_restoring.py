"""Restarts from a snapshot: calls wait until the state is restored (docs/design.md §4, Storage).

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio
import zlib
from contextlib import suppress
from typing import Any

import pytest
from msgspec.structs import replace

from consensual.raft.errors import InvariantViolated, NodeStopped, SnapshotUnsupported
from consensual.raft.interfaces import Write
from tests.support.cluster import ELECTION_TIMEOUT
from tests.support.ledger import Ledger, LedgerWithoutSnapshots
from tests.support.marks import in_virtual_time
from tests.unit.raft.node.restarted import make_restarted_node
from tests.unit.raft.node.snapshotting_cluster import SNAPSHOT_EVERY, SnapshottingCluster

pytestmark = in_virtual_time

FILLED = [*range(3 * SNAPSHOT_EVERY)]
"""The entries after `cluster.fill(name)`, which are enough for several snapshots."""


def _fail() -> Any:
    raise ValueError('not now')


async def test_restarted_node_without_a_leader_restores_only_its_snapshot() -> None:
    """A node applies the entries of its log only when it knows that they are committed."""
    async with SnapshottingCluster('abc') as cluster:
        await cluster.fill('a')
        await cluster.until_equal()
        await cluster['a'].take_snapshot()
        snapshot_index = cluster['a'].status.snapshot_index
        await cluster.fill('a', count=3)
        await cluster.until_equal()
        for name in 'abc':
            cluster.crash(name)
        node = cluster.recover('a')
        await node.start()
        await asyncio.sleep(10 * ELECTION_TIMEOUT)
        status = node.status
        assert status.snapshot_index == status.applied_index == status.commit_index
        assert status.applied_index == snapshot_index < status.last_index
        assert cluster.ledgers['a'].entries == FILLED
        assert await node.query('entries', consistency='local') == FILLED


async def test_local_query_during_the_start_waits_for_the_snapshot() -> None:
    """The query is sent as soon as the node has loaded its storage."""
    async with SnapshottingCluster('a') as cluster:
        await cluster.fill('a')
        await cluster['a'].take_snapshot()
        node = cluster.recover('a')
        seen: list[Any] = []

        async def look_at_once() -> None:
            while not seen:
                if node.status.role != 'detached' or node.status.snapshot_index:
                    seen.append(await node.query('entries', consistency='local'))
                await asyncio.sleep(0)

        await asyncio.gather(node.start(), look_at_once())
        assert seen == [FILLED]


async def test_snapshot_is_not_restored_if_the_state_machine_is_newer() -> None:
    """A node that is stopped and started again keeps its state machine."""
    async with SnapshottingCluster('abc') as cluster:
        await cluster.fill('a')
        await cluster.until_equal()
        await cluster['b'].take_snapshot()
        for _ in range(2):
            await cluster['b'].stop()
            await cluster.fill('a', count=2)
            await cluster['b'].start()
            await cluster.until_equal()
        assert cluster.ledgers['b'].restored == []
        assert cluster.ledgers['b'].entries == cluster.ledgers['a'].entries
        assert cluster.ledgers['b'].resets == 0


async def test_start_with_a_snapshot_needs_a_state_machine_that_can_restore_it() -> None:
    """`start` raises an error and closes the storage, so that another node can use it."""
    async with SnapshottingCluster('a') as cluster:
        node, storage = cluster['a'], cluster.storages['a']
        await cluster.fill('a')
        await node.take_snapshot()
        await node.stop()
        without_machine = {'state_machine': None, 'processors': {'add': bool}}
        for options in (without_machine, {'state_machine': LedgerWithoutSnapshots()}):
            other = cluster.make('a', storage=storage, **options)
            with pytest.raises(SnapshotUnsupported, match='contains a snapshot'):
                await other.start()
            await other.stop()
        again = cluster.make('a', storage=storage)
        assert await again.execute('add', 'more') == len(FILLED) + 1


async def test_node_stops_if_restoring_its_state_fails() -> None:
    """The state of the node is undefined then. The status and later calls name the reason."""
    async with SnapshottingCluster('a') as cluster:
        node, storage = cluster['a'], cluster.storages['a']
        await cluster.fill('a')
        await node.take_snapshot()
        await node.stop()
        ledger = Ledger()
        ledger.on_restore = _fail
        broken = cluster.make('a', storage=storage, state_machine=ledger)
        with suppress(InvariantViolated):  # `start` may end before or after the failure
            await broken.start()
        await cluster.until(lambda: broken.status.failure is not None)
        assert 'could not be restored' in str(broken.status.failure)
        assert "ValueError('not now')" in str(broken.status.failure)
        with pytest.raises(Exception, match='could not be restored'):
            await broken.execute('add', 0)
        with pytest.raises(Exception, match='make a new Node'):
            await broken.start()
        await broken.stop()
        assert await cluster.make('a', storage=storage).execute('add', 0) == len(FILLED) + 1


async def test_node_stops_if_its_snapshot_cannot_be_decoded() -> None:
    """The checksum matches, so only the decoder notices that the data is incomplete."""
    async with SnapshottingCluster('a') as cluster:
        await cluster.fill('a')
        await cluster['a'].take_snapshot()
        await cluster['a'].stop()
        storage = cluster.storages['a']
        snapshot = storage.load().snapshot
        data = snapshot.data[: len(snapshot.data) // 2]
        storage.write(Write(0, snapshot=replace(snapshot, data=data, checksum=zlib.crc32(data))))
        node = cluster.recover('a')
        with suppress(InvariantViolated):  # `start` may end before or after the failure
            await node.start()
        await cluster.until(lambda: node.status.failure is not None)
        with pytest.raises(InvariantViolated, match='could not be restored'):
            await node.execute('add', 0)
        assert cluster.ledgers['a'].entries == []


# Calls, stops and crashes while the state is being restored.


@pytest.mark.parametrize('call', ['local', 'linearizable', 'execute'])
async def test_calls_wait_while_the_state_is_restored(call: str) -> None:
    """The node takes part in elections meanwhile."""
    async with SnapshottingCluster('') as cluster:
        await make_restarted_node(cluster)
        node = cluster['a']
        await node.start()
        waiting: Any
        if call == 'execute':
            waiting = asyncio.create_task(node.execute('add', 'x', timeout=60))
        else:
            options: Any = {'consistency': call, 'timeout': 60}
            waiting = asyncio.create_task(node.query('entries', **options))
        await cluster.until(lambda: node.status.role == 'leader')
        await asyncio.sleep(0)
        assert not waiting.done()
        cluster.executor.resume()
        results = {'execute': [len(FILLED) + 3], 'linearizable': [[*FILLED, 0, 1]]}
        # A local query may not see the last two commands yet.
        assert await waiting in results.get(call, [FILLED, [*FILLED, 0, 1]])
        assert cluster.ledgers['a'].entries[: len(FILLED) + 2] == [*FILLED, 0, 1]


async def test_local_query_that_starts_the_node_sees_the_restored_state() -> None:
    """The query must not see the initial state of the new state machine."""
    async with SnapshottingCluster('') as cluster:
        await make_restarted_node(cluster)
        cluster.executor.resume()
        entries = await cluster['a'].query('entries', consistency='local')
        assert len(entries) >= len(FILLED)


async def test_stop_while_the_state_is_restored_fails_waiting_calls() -> None:
    """The next start restores the state again."""
    async with SnapshottingCluster('') as cluster:
        await make_restarted_node(cluster)
        node = cluster['a']
        await node.start()
        calls = [
            asyncio.create_task(node.query('entries', consistency='local')),
            asyncio.create_task(node.execute('add', 0, timeout=60)),
        ]
        await asyncio.sleep(ELECTION_TIMEOUT)
        await node.stop()
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(result) for result in results] == [NodeStopped, NodeStopped]
        cluster.executor.resume()
        await asyncio.sleep(ELECTION_TIMEOUT)
        assert cluster.ledgers['a'].restored == []
        await node.start()
        await node.ensure_linearizable()
        assert cluster.ledgers['a'].restored == [FILLED]
        assert cluster.ledgers['a'].entries[: len(FILLED) + 2] == [*FILLED, 0, 1]


async def test_crash_while_the_state_is_restored_loses_nothing() -> None:
    """Restoring does not change the storage."""
    async with SnapshottingCluster('') as cluster:
        await make_restarted_node(cluster)
        await cluster['a'].start()
        await asyncio.sleep(ELECTION_TIMEOUT)
        cluster.crash('a')
        cluster.executor.resume()
        node = cluster.recover('a')
        assert await node.execute('add', 'x') == len(FILLED) + 3


async def test_reset_while_the_state_is_restored_discards_the_snapshot() -> None:
    """The snapshot is decoded after the reset, and must not be installed."""
    async with SnapshottingCluster('a') as cluster:
        node, storage = cluster['a'], cluster.storages['a']
        await cluster.fill('a')
        await node.take_snapshot()
        assert await node.detach() is None
        await node.stop()
        cluster.executor.pause()
        node = cluster.make('a', storage=storage)
        await node.start()
        await asyncio.sleep(ELECTION_TIMEOUT)
        assert node.status.snapshot_index > 0
        await node.operations.reset()
        cluster.executor.resume()
        await asyncio.sleep(ELECTION_TIMEOUT)
        assert node.status.snapshot_index == node.status.applied_index == 0
        assert cluster.ledgers['a'].entries == cluster.ledgers['a'].restored == []
        assert await node.solo() is None
        assert await node.execute('add', 'x') == 1
