"""Durability: a node acknowledges only data that its storage has written (design §4, Storage).

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from consensual.raft import Node
from consensual.raft.errors import (
    ConsensualError,
    NodeStopped,
    OutcomeUnknown,
    StorageFailed,
    StorageLocked,
)
from consensual.storage import MemoryStorage
from tests.support.cluster import ELECTION_TIMEOUT, HEARTBEAT, NodeCluster, urls_of
from tests.support.marks import in_virtual_time
from tests.support.storages import FaultyStorage, Gate

pytestmark = in_virtual_time


@pytest.mark.more
async def test_commands_are_committed_under_load_although_each_write_takes_300_ms() -> None:
    """20 commands per second arrive, so each write of a follower is followed by another one.

    The followers must acknowledge the entries of the earlier writes meanwhile.
    """
    write_time = 0.0

    async def write() -> None:
        await asyncio.sleep(write_time)

    storages = {name: MemoryStorage(durable_after=write) for name in 'abc'}
    async with NodeCluster('abc', storages=storages) as cluster:
        write_time = 0.3
        calls = []
        for number in range(200):
            calls.append(asyncio.create_task(cluster['a'].enqueue('add', number)))
            await asyncio.sleep(0.05)
        assert set(await asyncio.gather(*calls)) == {None}


async def test_lone_member_acknowledges_only_durable_commands() -> None:
    """docs/design.md §3: a leader counts itself only when its own write is durable."""
    gate = Gate()
    async with NodeCluster('a', storages={'a': MemoryStorage(durable_after=gate)}) as cluster:
        assert await cluster['a'].execute('add', 0) == 1
        cluster.before_stop = gate.open.set
        gate.open.clear()
        call = asyncio.create_task(cluster['a'].execute('add', 1, timeout=60))
        await asyncio.sleep(10 * ELECTION_TIMEOUT)
        assert not call.done()
        assert cluster.ledgers['a'].entries == [0], 'a command was applied before it was durable'
        gate.open.set()
        assert await call == 2


async def test_follower_acknowledges_only_durable_entries() -> None:
    """Without the disks of both followers, the leader cannot commit."""
    gates = {name: Gate() for name in 'abc'}
    storages = {name: MemoryStorage(durable_after=gates[name]) for name in 'abc'}
    async with NodeCluster('abc', storages=storages) as cluster:
        assert await cluster['a'].execute('add', 0) == 1
        await cluster.until_equal()
        followers = [cluster.name_of(node) for node in cluster.followers]
        cluster.before_stop = lambda: [gate.open.set() for gate in gates.values()]
        for name in followers:
            gates[name].open.clear()
        with pytest.raises(OutcomeUnknown, match='add'):
            await cluster.leader.execute('add', 1, timeout=ELECTION_TIMEOUT / 2)
        assert cluster.leader.status.commit_index < cluster.leader.status.last_index
        gates[followers[0]].open.set()
        await cluster.until(lambda: len(cluster.leaders) == 1)
        assert isinstance(await cluster.leader.execute('add', 2), int)


async def test_solo_detach_and_reset_return_only_when_their_writes_are_durable() -> None:
    gate = Gate()
    async with NodeCluster('', storage=MemoryStorage(durable_after=gate)) as cluster:
        node = cluster.make('a')
        cluster.before_stop = gate.open.set
        for operation in node.solo, node.detach, node.operations.reset:
            gate.open.clear()
            call = asyncio.create_task(operation())
            await asyncio.sleep(ELECTION_TIMEOUT)
            assert not call.done()
            gate.open.set()
            assert await call is None


@pytest.mark.parametrize('error', [OSError(28, 'No space left on device'), ValueError('odd')])
async def test_failed_write_stops_the_node_and_acknowledges_nothing(
    error: Exception, caplog: pytest.LogCaptureFixture
) -> None:
    """The node can be started again when the disk works."""
    gate = Gate()
    async with NodeCluster('a', storages={'a': MemoryStorage(durable_after=gate)}) as cluster:
        assert await cluster['a'].execute('add', 0) == 1
        gate.error = error
        with pytest.raises((StorageFailed, OutcomeUnknown), match=str(error.args[-1])):
            await cluster['a'].execute('add', 1)
        with pytest.raises((StorageFailed, NodeStopped), match=str(error.args[-1])):
            await cluster['a'].execute('add', 2)
        assert str(error.args[-1]) in str(await cluster['a'].enqueue('add', 3))
        assert cluster.ledgers['a'].entries == [0]
        assert str(error.args[-1]) in caplog.text
        assert any(record.levelname in ('ERROR', 'CRITICAL') for record in caplog.records)
        gate.error = None
        await cluster['a'].start()
        assert isinstance(await cluster['a'].execute('add', 4), int)


@pytest.mark.parametrize('call', ['solo', 'detach', 'attach_nodes', 'ensure_linearizable', 'watch'])
async def test_failed_write_fails_all_waiting_calls(call: str) -> None:
    """`watch` ends without an error."""
    gate = Gate()
    async with NodeCluster(
        'a', idle='b', storages={'a': MemoryStorage(durable_after=gate)}
    ) as cluster:
        await cluster['a'].execute('add', 0)
        cluster.before_stop = gate.open.set
        gate.open.clear()
        node = cluster['a']
        calls: dict[str, Callable[[], Any]] = {
            'solo': node.solo,
            'detach': node.detach,
            'attach_nodes': lambda: node.attach_nodes(urls_of('b')),
            'ensure_linearizable': lambda: write_and_read(node),
            'watch': lambda: watch_until_the_end(node),
        }
        waiting = asyncio.create_task(calls[call]())
        writing = asyncio.create_task(node.enqueue('add', 1))
        await asyncio.sleep(ELECTION_TIMEOUT)
        gate.error = OSError(28, 'No space left on device')
        gate.open.set()
        async with asyncio.timeout(ELECTION_TIMEOUT):
            assert await writing is not None
            (result,) = await asyncio.gather(waiting, return_exceptions=True)
        assert result is None if call == 'watch' else 'No space' in str(result)


async def write_and_read(node: Node) -> None:
    await node.execute('add', 2)
    await node.ensure_linearizable()


async def watch_until_the_end(node: Node) -> None:
    async for _ in node.watch():
        pass


@pytest.mark.parametrize(
    ('error', 'is_awaited'),
    [
        (OSError('disk'), True),
        (OSError('disk'), False),
        (KeyError('odd'), True),
        (KeyError('odd'), False),
        (asyncio.CancelledError(), True),  # as from an executor that was shut down
    ],
)
async def test_any_exception_of_a_write_stops_the_node(
    error: BaseException, is_awaited: bool
) -> None:
    """`write` can raise it, or the awaitable that it returns."""
    storage = FaultyStorage(write_delay=HEARTBEAT / 10 if is_awaited else 0)
    async with NodeCluster('a', storages={'a': storage}) as cluster:
        await cluster['a'].execute('add', 0)
        storage.write_error = error
        async with asyncio.timeout(20):
            assert await cluster['a'].enqueue('add', 1) is not None
            assert await cluster['a'].enqueue('add', 2) is not None
        assert cluster.ledgers['a'].entries == [0]
        storage.write_error = None
        await cluster['a'].start()
        assert await cluster['a'].execute('add', 3) == 2


async def test_command_may_be_applied_although_the_write_of_the_leader_failed() -> None:
    """The leader sends a command while it writes it. So the error must not say "not applied"."""
    gate = Gate()
    async with NodeCluster('abc', storages={'a': MemoryStorage(durable_after=gate)}) as cluster:
        assert await cluster['a'].execute('add', 0) == 1
        gate.error = OSError(28, 'No space left on device')
        try:
            await cluster['a'].execute('add', 1)
        except ConsensualError as error:
            assert isinstance(error, (OutcomeUnknown, StorageFailed))  # noqa: PT017 - or applied
        await cluster.until_led('bc')
        # This is the second or third command, because the command 1 may have been applied.
        assert await cluster['b'].execute('add', 2) in (2, 3)
        assert cluster['a'].status.role != 'leader'


@pytest.mark.parametrize('error', [OSError('disk'), StorageLocked('in use'), ValueError('odd')])
async def test_start_fails_if_the_storage_cannot_be_loaded(error: Exception) -> None:
    """A later start tries again."""
    storage = FaultyStorage()
    storage.load_error = error
    async with NodeCluster('') as cluster:
        node = cluster.make('a', storage=storage)
        for _ in range(2):
            with pytest.raises((OSError, ValueError, ConsensualError), match=str(error)):
                await node.start()
        storage.load_error = None
        await node.start()
        assert await node.solo() is None


async def test_error_of_load_is_reported_as_storage_failed() -> None:
    """`solo` returns its text, although the storage raised an `OSError`."""
    storage = FaultyStorage()
    storage.load_error = OSError('disk on fire')
    async with NodeCluster('') as cluster:
        node = cluster.make('a', storage=storage)
        assert 'disk on fire' in str(await node.solo())
        with pytest.raises(StorageFailed, match='disk on fire'):
            await node.start()


@pytest.mark.parametrize('count', [0, 1, 300])
async def test_cluster_recovers_after_all_nodes_have_crashed(count: int) -> None:
    """The new state machines are empty, and get each command once from the log."""
    async with NodeCluster('abc') as cluster:
        await asyncio.gather(*(cluster['b'].execute('add', number) for number in range(count)))
        cluster_id = cluster['a'].status.cluster_id
        for name in 'abc':
            cluster.recover(name)
        await asyncio.gather(*(node.start() for node in cluster.nodes.values()))
        await cluster.until_led('abc')
        assert await cluster['b'].execute('add', 'new') == count + 1
        await cluster.until_equal()
        assert cluster['a'].status.cluster_id == cluster_id
        for name in 'abc':
            entries = cluster.ledgers[name].entries
            assert sorted(entries[:-1]) == [*range(count)]
            assert entries == cluster.ledgers['a'].entries


async def test_repeated_crashes_neither_lose_nor_repeat_commands() -> None:
    """A node crashes in each round, at different points of a pending command."""
    async with NodeCluster('abc') as cluster:
        done = 0
        for round_ in range(12):
            name = 'abc'[round_ % 3]
            pending = asyncio.create_task(cluster[name].enqueue('add', f'pending {round_}'))
            for _ in range(round_ % 5):
                await asyncio.sleep(0)
            cluster.crash(name)
            pending.cancel()
            await asyncio.wait([pending])
            await cluster.recover(name).start()
            await cluster[name].execute('add', done, timeout=30)
            done += 1
        await cluster.until_equal()
        entries = cluster.ledgers['a'].entries
        assert [entry for entry in entries if isinstance(entry, int)] == [*range(done)]
        assert len(entries) == len(set(entries))
        for name in 'bc':
            assert cluster.ledgers[name].entries == entries


async def test_crash_loses_only_commands_that_were_not_acknowledged() -> None:
    """The term, which is durable, does not go back."""
    gate = Gate()
    storage = MemoryStorage(durable_after=gate)
    async with NodeCluster('a', storages={'a': storage}) as cluster:
        assert await cluster['a'].execute('add', 0) == 1
        gate.open.clear()
        call = asyncio.create_task(cluster['a'].execute('add', 1, timeout=60))
        await asyncio.sleep(HEARTBEAT)
        survivor = storage.copy_after_crash()
        assert not call.done()
        term = cluster['a'].status.term
        cluster.crash('a')
        cluster.before_stop = gate.open.set
        gate.open.set()
        call.cancel()
        await asyncio.wait([call])
        cluster.make('a', storage=survivor)
        await cluster['a'].start()
        assert await cluster['a'].execute('add', 2) == 2
        assert cluster['a'].status.term > term
        assert cluster.ledgers['a'].entries == [0, 2]


async def test_storage_can_have_async_methods() -> None:

    class Asynchronous:
        def __init__(self) -> None:
            self.inner = MemoryStorage()
            self.writes = 0

        async def load(self) -> Any:
            await asyncio.sleep(0.01)
            return self.inner.load()

        async def write(self, write: Any) -> None:
            self.writes += 1
            await asyncio.sleep(0.01)
            self.inner.write(write)

        async def close(self) -> None:
            await asyncio.sleep(0.01)
            self.inner.close()

    storages = {name: Asynchronous() for name in 'ab'}
    async with NodeCluster('ab', storages=storages) as cluster:
        await asyncio.gather(*(cluster['b'].execute('add', number) for number in range(100)))
        assert storages['a'].writes < 60, 'commands of one turn must share a write'
        await cluster['a'].stop()
        await cluster['a'].start()
        await cluster.until_led('ab')
        assert len(await cluster['a'].query('entries')) == 100


async def test_restarted_nodes_elect_a_leader_before_they_have_applied_the_log() -> None:
    """Commands wait until the entries before them are applied."""
    async with NodeCluster('abc') as cluster:
        for _ in range(5):
            await cluster['a'].execute('add when open')
        for name in 'abc':
            cluster.recover(name)
            cluster.ledgers[name].gate.clear()
        await asyncio.gather(*(node.start() for node in cluster.nodes.values()))
        await cluster.until_led('abc', seconds=8 * ELECTION_TIMEOUT)
        assert cluster['a'].status.applied_index < cluster['a'].status.last_index
        call = asyncio.create_task(cluster['a'].execute('add when open', timeout=60))
        await asyncio.sleep(ELECTION_TIMEOUT)
        assert not call.done()
        cluster.ledgers['a'].gate.set()
        await call
