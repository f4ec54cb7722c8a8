"""`stop`: an orderly shutdown that runs only once and always completes (docs/design.md §2).

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio
from collections import Counter
from typing import Any

import pytest

from consensual.raft.errors import NodeStopped
from consensual.storage import MemoryStorage
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    Deliver,
    NodeCluster,
    hang,
    join,
    url_of,
    urls_of,
)
from tests.support.marks import in_virtual_time
from tests.support.storages import FaultyStorage, Gate

pytestmark = in_virtual_time


class StorageThatClosesSlowly(MemoryStorage):
    """A storage that counts how often it is closed. The first time takes longest."""

    closes = 0

    async def close(self) -> None:  # type: ignore[override]
        self.closes += 1
        await asyncio.sleep(HEARTBEAT * (3 - self.closes))
        super().close()


async def test_stop_completes_all_writes_first() -> None:
    """All commands that were applied are stored, also those that only this node still has."""
    gate = Gate()
    async with NodeCluster('', idle='bcd') as cluster:
        node = cluster.make('a', storage=MemoryStorage(durable_after=gate))
        await join(cluster, 'abc')
        cluster.before_stop = gate.open.set
        gate.open.clear()
        for number in range(5):
            assert await node.execute('add', number) == number + 1
        stopping = asyncio.create_task(node.stop())
        # This is longer than the transfer of leadership, with which `stop` begins.
        await asyncio.sleep(2 * ELECTION_TIMEOUT + HEARTBEAT)
        gate.open.set()
        await stopping
        for name in 'bc':
            await cluster[name].stop()

        await node.start()
        assert await node.solo(force=True) is None
        assert await node.execute('add', 'new') == 6
        assert await node.attach_nodes(urls_of('d')) is None

        await cluster.until_equal('ad')
        assert cluster.ledgers['a'].entries == [*range(5), 'new']
        assert cluster.ledgers['d'].entries == cluster.ledgers['a'].entries


async def test_write_that_fails_during_stop_shuts_the_node_down_only_once() -> None:
    """A `start` that is called meanwhile waits until the shutdown is complete."""
    gate = Gate()
    storage = StorageThatClosesSlowly(durable_after=gate)
    async with NodeCluster('abc', storages={'a': storage}) as cluster:
        node = cluster['a']
        cluster.before_stop = gate.open.set
        fault = cluster.network.add(hang, sender='a')
        gate.open.clear()
        call = asyncio.create_task(node.enqueue('add', 1))
        await asyncio.sleep(HEARTBEAT / 10)
        stopping = asyncio.create_task(node.stop())
        await asyncio.sleep(HEARTBEAT)
        gate.error = OSError('disk')
        gate.open.set()
        await asyncio.sleep(HEARTBEAT / 10)
        gate.error = None
        cluster.network.remove(fault)

        await node.start()
        await stopping

        await asyncio.sleep(4 * ELECTION_TIMEOUT)
        assert await call is not None
        assert storage.closes == 1
        await cluster.until_led('abc')
        assert await node.execute('add', 2) == 1
        await node.stop()
        assert storage.closes == 2


@pytest.mark.more
async def test_stop_does_not_wait_for_a_sender_that_ignores_cancellation() -> None:
    """The number of calls that such a sender has in progress is limited, too."""
    may_return = asyncio.Event()
    in_progress: Counter[str] = Counter()

    async def ignore(_: Deliver) -> Any:
        in_progress['c'] += 1
        while not may_return.is_set():
            try:
                await may_return.wait()
            except asyncio.CancelledError:
                continue
        in_progress['c'] -= 1
        raise asyncio.CancelledError

    async with NodeCluster('abc') as cluster:
        cluster.before_stop = may_return.set
        cluster.network.add(ignore, sender='a', receiver='c')
        await asyncio.sleep(60)
        assert in_progress['c'] <= 256
        async with asyncio.timeout(60):
            await cluster['a'].stop()
        assert in_progress['c'] > 0
        may_return.set()
        await asyncio.sleep(HEARTBEAT)


async def test_stop_fails_calls_that_wait_for_the_start() -> None:
    storage = FaultyStorage(load_delay=1)

    async def watch() -> None:
        async for _ in node.watch():
            pass

    async with NodeCluster('a', storage=storage) as cluster:
        node = cluster['a']
        await node.stop()
        starting = asyncio.create_task(node.start())
        await asyncio.sleep(HEARTBEAT)
        calls: list[asyncio.Task[Any]] = [
            asyncio.create_task(node.execute('add', 1)),
            asyncio.create_task(node.ensure_linearizable()),
            asyncio.create_task(node.attach_nodes([url_of('z')])),
            asyncio.create_task(watch()),
        ]
        await asyncio.sleep(HEARTBEAT)
        await node.stop()
        _, waiting = await asyncio.wait([starting, *calls], timeout=HEARTBEAT)
        for call in waiting:
            call.cancel()
        results = await asyncio.gather(starting, *calls, return_exceptions=True)
        assert not waiting
        assert [type(result) for result in results[1:4]] == [NodeStopped, NodeStopped, str]
        assert ['a was stopped' in str(result) for result in results[1:4]] == [True] * 3


async def test_node_can_start_after_a_start_that_failed_during_stop() -> None:
    storage = FaultyStorage(load_delay=1)
    async with NodeCluster('') as cluster:
        node = cluster.make('a', storage=storage)
        storage.load_error = OSError('io')
        starting = asyncio.create_task(node.start())
        await asyncio.sleep(HEARTBEAT)
        await node.stop()
        await asyncio.wait([starting])
        await node.stop()
        storage.load_error = None
        await node.start()
        assert await node.solo() is None
        assert await node.execute('add', 1) == 1


async def test_node_can_start_and_stop_after_its_first_start_was_cancelled() -> None:
    """A program may cancel all of its tasks before the one that starts the node has begun."""
    async with NodeCluster('') as cluster:
        before = asyncio.all_tasks()
        node = cluster.make('a')
        starting = asyncio.create_task(node.start())
        await asyncio.sleep(0)  # let `start` create its task
        for task in asyncio.all_tasks() - before:
            task.cancel()
        await asyncio.wait([starting])

        assert await node.solo() is None


@pytest.mark.parametrize('have_all_ended', [False, True])
async def test_stop_can_be_repeated_after_its_tasks_were_cancelled(have_all_ended: bool) -> None:
    """A program may cancel all of its tasks, also those of `stop`, and then call `stop` again.

    Concurrent calls share one shutdown. Cancelling one call must not cancel the others.
    """
    async with NodeCluster('abc') as cluster:
        before = asyncio.all_tasks()
        node = cluster.leader
        stopping = asyncio.create_task(node.stop())
        for _ in range(2):  # let `stop` begin, and start its tasks
            await asyncio.sleep(0)
        tasks = asyncio.all_tasks() - before
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks if have_all_ended else [stopping])

        assert stopping.cancelled()
        async with asyncio.timeout(60):
            await node.stop()
            with pytest.raises(NodeStopped):
                await node.execute('add', 1)
            await node.start()
            await cluster.until_led('abc')
            assert await node.execute('add', 1) == 1
