"""Snapshots that a leader sends to other nodes (§7; docs/design.md §4, Snapshots).

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from consensual.raft import MessageKind
from consensual.raft.driver.runtime import snapshot_streams
from consensual.raft.errors import OutcomeUnknown, ProcessorFailed
from consensual.storage import MemoryStorage
from tests.support.cluster import ELECTION_TIMEOUT, HEARTBEAT, cut, delay, urls_of
from tests.support.ledger import LedgerWithoutSnapshots
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.unit.raft.node.snapshotting_cluster import SNAPSHOT_EVERY, SnapshottingCluster

pytestmark = in_virtual_time

REPLICATION = [MessageKind.APPEND_ENTRIES, MessageKind.INSTALL_SNAPSHOT]
"""The messages from which a follower receives entries and snapshots."""


async def compact_missing_entries(
    cluster: SnapshottingCluster, name: str, count: int = 3 * SNAPSHOT_EVERY
) -> None:
    """Execute commands on the other nodes, and remove entries that this follower lacks."""
    other = next(each for each in 'abc' if each != name)
    # Nodes keep entries for peers that have replied recently.
    await asyncio.sleep(3 * ELECTION_TIMEOUT)
    await cluster.fill(other, count=count)
    for each in 'abc':
        if each != name:
            await cluster[each].take_snapshot()


async def cut_off_follower(cluster: SnapshottingCluster) -> str:
    """Cut a follower off from entries and snapshots, and return its name."""
    await cluster.fill('b', count=1)
    await cluster.until_equal()
    name = cluster.name_of(cluster.followers[0])
    # This opens the session of the follower. So its next commands can be sent and applied
    # elsewhere, although it receives no entries.
    await cluster[name].execute('add', 'its session is open')
    cluster.network.add(cut, receiver=name, kinds=REPLICATION)
    return name


async def test_follower_that_lacks_compacted_entries_receives_a_snapshot() -> None:
    """After the snapshot, it receives entries again."""
    async with SnapshottingCluster('abc') as cluster:
        name = await cut_off_follower(cluster)
        await compact_missing_entries(cluster, name)
        cluster.network.heal()
        await cluster.until_equal()
        assert len(cluster.ledgers[name].restored) == 1
        other = next(each for each in 'abc' if each != name)
        assert cluster.ledgers[name].entries == cluster.ledgers[other].entries
        assert cluster[name].status.snapshot_index > 0
        assert isinstance(await cluster[name].execute('add', 'x'), int)


async def test_new_node_gets_a_large_snapshot_in_chunks_and_the_leader_knows_how_many() -> None:
    async with SnapshottingCluster('a', idle='d', snapshot_every=4) as cluster:
        for number in range(40):
            await cluster['a'].execute('add', f'{number} é\u2028"' * 3000)
        cluster.network.add(delay(HEARTBEAT), kinds=[MessageKind.INSTALL_SNAPSHOT])
        attaching = asyncio.create_task(cluster['a'].attach_nodes(urls_of('d')))
        shares = []
        while not attaching.done():
            shares += [peer.snapshot_progress for peer in cluster['a'].metrics().peers]
            await asyncio.sleep(HEARTBEAT / 2)
        during = [share for share in shares if share is not None]
        assert during == sorted(during)
        assert during[0] == 0
        assert 0.5 < during[-1] <= 1
        assert cluster['a'].metrics().peers[0].snapshot_progress is None
        assert await attaching is None
        assert cluster.network.sent['a', 'd', MessageKind.INSTALL_SNAPSHOT] > 20
        await cluster.until_equal()
        assert cluster.ledgers['d'].entries == cluster.ledgers['a'].entries
        assert len(cluster.ledgers['d'].restored) == 1


@pytest.mark.more
async def test_commands_and_reads_are_not_delayed_while_a_snapshot_is_sent() -> None:
    """docs/design.md §3: a slow peer does not delay the others."""
    async with SnapshottingCluster('abc', idle='d', snapshot_every=4) as cluster:
        for number in range(40):
            await cluster['a'].execute('add', f'{number}' * 20_000)
        cluster.network.add(delay(0.2), receiver='d')
        attaching = asyncio.create_task(cluster['a'].attach_nodes(urls_of('d')))
        term = cluster['a'].status.term
        async with asyncio.timeout(HEARTBEAT * 30):
            for _ in range(20):
                await cluster['b'].execute('add', 'x')
                await cluster['c'].ensure_linearizable()
        assert not attaching.done()
        assert await attaching is None
        assert cluster['a'].status.term == term


@needs_virtual_time
async def test_snapshot_is_restored_after_the_running_processor_returns() -> None:
    """The state of the snapshot then replaces the changes of the processor."""
    async with SnapshottingCluster('abc', snapshot_every=50) as cluster:
        name = await cut_off_follower(cluster)
        others = [each for each in 'abc' if each != name]
        cluster.network.heal()
        cluster.ledgers[name].gate.clear()
        call = asyncio.create_task(cluster[name].execute('add when open', 'long', timeout=600))
        await cluster.until(lambda: cluster.ledgers[others[0]].entries[-1] == 'long')
        # The follower must know that the command is committed, and begin to apply it.
        committed = cluster[others[0]].status.applied_index
        await cluster.until(lambda: cluster[name].status.commit_index >= committed)
        await asyncio.sleep(2 * HEARTBEAT)
        cluster.network.add(cut, receiver=name, kinds=REPLICATION)
        await compact_missing_entries(cluster, name, 60)  # the log keeps 50 entries
        cluster.network.heal()
        await cluster.until(lambda: cluster[name].status.snapshot_index > 0)
        await asyncio.sleep(ELECTION_TIMEOUT)
        ledger = cluster.ledgers[name]
        assert ledger.restored == []
        assert not call.done()
        ledger.gate.set()
        assert await call == cluster.ledgers[others[0]].entries.index('long') + 1
        await cluster.until_equal()
        assert len(ledger.restored) == 1
        assert ledger.entries == cluster.ledgers[others[0]].entries


async def outcomes_from_snapshot(action: str, *parameters: Any) -> list[Any]:
    """Return the outcomes of commands that a follower sends, but does not apply itself.

    The other nodes apply them. The follower receives their effects and outcomes in a snapshot.
    """
    async with SnapshottingCluster('abc') as cluster:
        name = await cut_off_follower(cluster)
        calls = [
            asyncio.create_task(cluster[name].execute(action, value, timeout=600))
            for value in parameters
        ]
        await asyncio.sleep(HEARTBEAT)
        await compact_missing_entries(cluster, name)
        assert not any(call.done() for call in calls)
        cluster.network.heal()
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert len(cluster.ledgers[name].restored) == 1
        assert cluster.ledgers[name].entries == cluster.ledgers[name].restored[0]
        assert isinstance(await cluster[name].execute('add', 'after'), int)
        entries = cluster.ledgers[name].entries
        expected = 0 if action == 'fail' else 1
        assert all(entries.count(value) == expected for value in parameters)
        return results


async def test_caller_gets_the_result_of_a_command_from_a_snapshot() -> None:
    """Results are in the session table, which is part of the snapshot (thesis §6.3)."""
    # The result of 'add' is the number of commands so far. There were two before these.
    assert await outcomes_from_snapshot('add', 'x', 'y', 'z') == [3, 4, 5]


async def test_caller_gets_the_error_of_a_command_from_a_snapshot() -> None:
    """The snapshot contains the text of the error, but not the exception that caused it."""
    (error,) = await outcomes_from_snapshot('fail', 'x')
    assert isinstance(error, ProcessorFailed)
    assert str(error) == "processor 'fail' raised ValueError('no x')"


async def test_result_that_json_cannot_represent_is_missing_in_a_snapshot() -> None:
    """The command was applied. Its caller gets `OutcomeUnknown`, because the result is missing."""
    (error,) = await outcomes_from_snapshot('return a set', 'x')
    assert isinstance(error, OutcomeUnknown)
    assert 'was applied' in str(error)
    assert 'JSON cannot represent' in str(error)


async def test_missing_result_of_one_command_does_not_affect_the_others() -> None:
    """All commands have the same session, and it can still be used."""
    async with SnapshottingCluster('abc') as cluster:
        name = await cut_off_follower(cluster)
        node = cluster[name]
        calls = [
            asyncio.create_task(node.execute(action, value, timeout=600))
            for action, value in (('add', 'x'), ('return a set', 'y'), ('add', 'z'))
        ]
        await asyncio.sleep(HEARTBEAT)
        await compact_missing_entries(cluster, name)
        cluster.network.heal()
        before, missing, after = await asyncio.gather(*calls, return_exceptions=True)
        assert (before, after) == (3, 5)
        assert 'was applied' in str(missing)


async def test_command_that_is_retried_after_a_snapshot_is_applied_once() -> None:
    """The new leader finds its outcome in the session table of the snapshot (thesis §6.3)."""
    async with SnapshottingCluster('abc', snapshot_every=1000) as cluster:
        await cluster.fill('a', count=2)
        await cluster.until_equal()
        leader = cluster.name_of(cluster.leader)
        caller, other = (each for each in 'abc' if each != leader)
        await cluster[caller].execute('add', 'its session is open')
        cluster.network.add(cut, receiver=caller)
        call = asyncio.create_task(cluster[caller].execute('add', 'once', timeout=600))
        await cluster.until(lambda: 'once' in cluster.ledgers[leader].entries)
        await cluster.until(lambda: 'once' in cluster.ledgers[other].entries)
        for name in (leader, other):
            await cluster[name].take_snapshot()
        await cluster[leader].stop()
        cluster.network.heal()
        assert await call == 4
        await cluster[leader].start()
        assert await cluster[caller].execute('add', 'twice') == 5
        await cluster.until_equal()
        for ledger in cluster.ledgers.values():
            assert ledger.entries == [0, 1, 'its session is open', 'once', 'twice']


async def test_sessions_survive_a_restart_of_the_whole_cluster() -> None:
    """Sessions are part of the snapshot (thesis §6.3), so no command is applied twice."""
    async with SnapshottingCluster('abc') as cluster:
        await cluster.fill('b', count=4 * SNAPSHOT_EVERY)
        await cluster.until_equal()
        for name in 'abc':
            cluster.recover(name)
        for name in 'abc':
            await cluster[name].start()
        await cluster.until_led('abc')
        assert await cluster['c'].execute('add', 'x') == 4 * SNAPSHOT_EVERY + 1
        await cluster.until_equal()
        for ledger in cluster.ledgers.values():
            assert ledger.entries == [*range(4 * SNAPSHOT_EVERY), 'x']


async def test_node_that_cannot_restore_a_snapshot_stops_when_it_receives_one() -> None:
    """All members need the same kind of state machine. The cluster drops the learner."""
    async with SnapshottingCluster('abc', heartbeat=0.5) as cluster:
        await cluster.fill('a', count=4 * SNAPSHOT_EVERY)
        cluster.make('d', state_machine=LedgerWithoutSnapshots())
        attaching = asyncio.create_task(cluster['a'].attach_nodes(urls_of('d'), timeout=120))
        await cluster.until(lambda: cluster['d'].status.failure is not None)
        assert 'SnapshotUnsupported' in str(cluster['d'].status.failure)
        assert 'dropped' in str(await attaching)
        assert await cluster['b'].execute('add', 'on') == 4 * SNAPSHOT_EVERY + 1


@pytest.mark.more
@needs_virtual_time
@pytest.mark.parametrize('denied', ['reading', 'writing'])
async def test_streamed_transfer_waits_while_a_node_gets_no_thread_for_its_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, denied: str
) -> None:
    """No node stops, and the follower does not collect the snapshot in memory."""

    class Streaming(MemoryStorage):
        def load_streamed(self) -> Any:
            return self.load()

        def spool_directory(self) -> Path:
            return tmp_path

    def deny(*_: Any) -> 'asyncio.Future[None]':
        future = asyncio.get_running_loop().create_future()
        future.set_exception(RuntimeError("can't start new thread"))
        return future

    monkeypatch.setattr(snapshot_streams, 'MAX_BACKLOG', 1)
    storages = {'a' if denied == 'reading' else 'b': Streaming()}
    async with SnapshottingCluster('a', idle='b', storages=storages, recorder=None) as cluster:
        for letter in 'xyz':
            await cluster['a'].execute('add', letter * 700_000)
        await cluster.fill('a')
        await cluster['a'].take_snapshot()
        with monkeypatch.context() as patch:
            patch.setattr(asyncio.get_running_loop(), 'run_in_executor', deny)
            attaching = asyncio.create_task(cluster['a'].attach_nodes(urls_of('b')))
            await asyncio.sleep(3)
            progress = cluster['b'].status.snapshot_progress
        assert await attaching is None
        await cluster['b'].ensure_linearizable()
        assert cluster.ledgers['b'].entries == cluster.ledgers['a'].entries
    assert progress == (None if denied == 'reading' else pytest.approx(0.5, abs=0.15))
