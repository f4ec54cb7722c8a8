"""A node whose state machine may not match its log stops, and cannot start again (design §2)."""

import asyncio
from typing import Any

import pytest

from consensual.raft import CommandHandler, MessageKind, Node
from consensual.raft.errors import InvariantViolated, OutcomeUnknown, ProcessorFailed
from consensual.raft.interfaces import MachineHooks
from consensual.storage import MemoryStorage
from tests.support.cluster import ELECTION_TIMEOUT, HEARTBEAT, NodeCluster, cut
from tests.support.ledger import Ledger
from tests.support.marks import in_virtual_time
from tests.support.storages import Gate
from tests.unit.raft.node.callers import start
from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster

pytestmark = in_virtual_time


async def test_node_stops_if_a_running_command_is_cancelled(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The node does not skip the command, because its state would differ from that of the others.

    A program that cancels all of its tasks also cancels the one that applies commands.
    """

    async def slow(_: Any) -> None:
        await asyncio.sleep(ELECTION_TIMEOUT)

    async with NodeCluster('') as cluster:
        before = asyncio.all_tasks()
        node = cluster.make('a', processors={'slow': slow})
        assert await node.solo() is None
        calls = [asyncio.create_task(node.enqueue('slow')) for _ in range(3)]
        await asyncio.sleep(HEARTBEAT)

        for task in asyncio.all_tasks() - before:
            task.cancel()
        await asyncio.wait(calls)

        await asyncio.sleep(4 * ELECTION_TIMEOUT)
        assert 'cancelled while entry' in str(await node.enqueue('add', 1))
        assert cluster.ledgers['a'].entries == []
        assert 'CRITICAL' in {record.levelname for record in caplog.records}
        with pytest.raises(InvariantViolated, match='make a new Node'):
            await node.start()


async def test_node_stops_if_a_command_is_cancelled_before_it_is_awaited() -> None:
    """The processor has returned something to await, and the task that awaits it has not begun."""
    loop = asyncio.get_running_loop()

    def cancel_all() -> None:
        for task in asyncio.all_tasks() - before - {call}:
            task.cancel()

    def begin(_: Any) -> 'asyncio.Future[None]':
        loop.call_soon(cancel_all)
        return loop.create_future()

    async with NodeCluster('') as cluster:
        before = asyncio.all_tasks()
        node = cluster.make('a', processors={'begin': begin})
        assert await node.solo() is None
        call = asyncio.create_task(node.enqueue('begin'))
        assert 'cancelled while entry' in str(await call)
        with pytest.raises(InvariantViolated, match='make a new Node'):
            await node.start()


async def test_node_stops_if_the_migration_to_a_new_version_fails() -> None:
    """Its state may be half migrated, so it must not apply the commands after the activation."""

    async def migrate() -> None:
        raise MemoryError

    def use(program: Any, *, is_restoring: bool) -> Any:
        return migrate() if not is_restoring and 'new' in program.changes else None

    class FailingLedger(Ledger):
        consensual_hooks = MachineHooks(use=use)

    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 'before')
        for name, ledger in ('c', FailingLedger()), ('b', Ledger()), ('a', Ledger()):
            await cluster.recover(name, state_machine=ledger, changes=['new']).start()
        await cluster.until(lambda: 'new' in cluster['a'].status.in_use)
        await cluster['a'].execute('add', 'after')
        with pytest.raises(InvariantViolated, match=r'could not be migrated.*MemoryError'):
            await cluster['c'].query('entries')
        assert cluster.ledgers['c'].entries == ['before']


async def apply_more_than_is_stored(node: Node, gate: Gate) -> None:
    """Let a leader apply 0 to 4, which its followers store, and then let its own write fail."""
    await node.execute('add', 0)
    gate.open.clear()
    for number in range(1, 5):
        await node.execute('add', number)
    gate.error = OSError('disk full')
    gate.open.set()
    await asyncio.sleep(HEARTBEAT)
    assert node.status.failure is not None
    gate.error = None


async def test_node_that_applied_more_than_it_stored_replays_its_log_at_the_next_start() -> None:
    """After a restart, the log could get other entries at the indexes that were applied."""
    gate = Gate()
    async with NodeCluster('abc', storages={'a': MemoryStorage(durable_after=gate)}) as cluster:
        node, ledger = cluster['a'], cluster.ledgers['a']
        cluster.before_stop = gate.open.set
        await apply_more_than_is_stored(node, gate)
        assert ledger.entries == [0, 1, 2, 3, 4], 'a stopped node keeps its state'
        for number in 5, 6:  # an ordinary restart afterwards resets nothing
            await node.start()
            await node.execute('add', number)
            await node.stop()
        assert (ledger.entries, ledger.resets) == ([*range(7)], 1)


async def test_plain_processors_cannot_restart_if_they_applied_more_than_is_stored() -> None:
    """A replay would run them twice."""
    gate = Gate()
    storages = {'a': MemoryStorage(durable_after=gate)}
    options = {'state_machine': None, 'processors': {'add': repr}}
    async with NodeCluster('abc', storages=storages, **options) as cluster:
        cluster.before_stop = gate.open.set
        await apply_more_than_is_stored(cluster['a'], gate)
        for _ in range(2):
            with pytest.raises(InvariantViolated, match=r'its storage has.*make a new Node'):
                await cluster['a'].start()


async def test_node_cannot_restart_if_its_storage_was_erased_meanwhile() -> None:
    """Otherwise it would skip the first commands of the new log, as if they were applied already.

    A program may delete the files of a node that it has stopped, and start the same object again.
    """
    storage = MemoryStorage()
    async with NodeCluster('a', storage=storage) as cluster:
        node = cluster['a']
        assert await node.execute('add', 'old') == 1
        await node.stop()
        MemoryStorage.__init__(storage)  # erases it
        with pytest.raises(InvariantViolated, match=r'its storage has.*make a new Node'):
            await node.start()
        node = cluster.make('a', storage=storage)
        assert await node.solo() is None
        assert await node.execute('add', 'new') == 1


@pytest.mark.parametrize('is_async', [False, True])
async def test_command_that_asks_for_too_much_memory_fails_alone(is_async: bool) -> None:
    """It fails on all nodes, and at each start. If they stopped, they would never run again."""

    def pad(count: int) -> int:
        return len('x' * count)

    async def pad_later(count: int) -> int:
        return pad(count)

    async with NodeCluster('ab', processors={'pad': pad_later if is_async else pad}) as cluster:
        with pytest.raises(ProcessorFailed, match='MemoryError'):
            await cluster['a'].execute('pad', 10**18)
        assert await cluster['b'].execute('pad', 1) == 1


async def test_confirmed_read_does_not_see_a_command_that_has_stopped_the_node() -> None:
    """The read waits for one command. The next one fails before the reader's task continues."""
    ledger = Ledger()

    def give_up(_: Any) -> None:
        ledger.add('half')
        raise InvariantViolated('cannot continue')

    async def pause(_: Any) -> None:
        """Return without yielding to the event loop."""

    processors = {'give up': give_up, 'pause': pause}
    async with NodeCluster('a', state_machine=ledger, processors=processors) as cluster:
        node = cluster['a']
        ledger.gate.clear()
        commands = [await start(node.enqueue(name)) for name in ('add when open', 'pause')]
        read = await start(node.query('entries'))
        commands.append(await start(node.enqueue('give up')))
        ledger.gate.set()
        with pytest.raises(InvariantViolated, match='cannot continue'):
            await read
        await asyncio.gather(*commands)


@pytest.mark.parametrize('reader', ['query', 'backup'])
async def test_waiting_reader_does_not_see_the_state_after_a_failed_migration(reader: str) -> None:
    """The node receives the last entry that the reader needs together with the activation."""

    async def migrate() -> None:
        ledger.add('half')
        await asyncio.sleep(HEARTBEAT)
        raise MemoryError

    def use(program: Any, *, is_restoring: bool) -> Any:
        return migrate() if not is_restoring and 'new' in program.changes else None

    class FailingLedger(Ledger):
        consensual_hooks = MachineHooks(use=use)

    ledger = FailingLedger()
    async with SnapshottingCluster('abc', snapshot_every=1000) as cluster:
        node = cluster.recover('c', state_machine=ledger, changes=['new'])
        await node.ensure_linearizable()
        await asyncio.sleep(HEARTBEAT)  # until then, its changed source delays activations
        cluster.network.add(cut, receiver='c', kinds=[MessageKind.APPEND_ENTRIES])
        await cluster['a'].execute('add', 'before')
        read = await start(
            node.query('entries', timeout=60) if reader == 'query' else node.operations.back_up()
        )
        for name in 'ab':
            await cluster.recover(name, changes=['new']).start()
        await cluster.until(lambda: 'new' in cluster['a'].status.in_use)
        cluster.network.heal()
        with pytest.raises(InvariantViolated, match='could not be migrated'):
            await read


async def test_node_stops_if_its_state_machine_cannot_be_reset() -> None:
    """Otherwise it would take its old state into the next cluster."""

    class Unerasable(Ledger):
        def reset(self) -> None:
            raise OSError('read-only')

    async with NodeCluster('a', state_machine=Unerasable()) as cluster:
        node = cluster['a']
        await node.operations.leave()
        with pytest.raises(OutcomeUnknown, match='read-only'):
            await node.operations.reset()
        with pytest.raises(InvariantViolated, match='make a new Node'):
            await node.start()


async def test_async_handler_that_raises_invariant_violated_fails_alone() -> None:
    async def give_up(_: Any) -> None:
        raise InvariantViolated('cannot continue')

    async with NodeCluster('a', processors={'give up': give_up}) as cluster:
        with pytest.raises(ProcessorFailed):
            await cluster['a'].execute('give up')
        assert await cluster['a'].execute('add') == 1


async def test_lease_end_handler_stops_the_node_even_after_an_async_one() -> None:
    def give_up(_: Any) -> None:
        raise InvariantViolated('cannot continue')

    processors = {
        'first': CommandHandler(lambda _: asyncio.sleep(0), at_lease_end=True),
        'second': CommandHandler(give_up, at_lease_end=True),
    }
    async with NodeCluster('a', processors=processors) as cluster:
        async with cluster['a'].lease(ttl=5):
            pass
        with pytest.raises(InvariantViolated, match='cannot continue'):
            await cluster['a'].execute('add')
