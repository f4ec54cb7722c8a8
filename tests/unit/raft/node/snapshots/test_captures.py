"""Copies of a large state: in a forked process, or in slices on the event loop.

Here every state counts as large, because `SLICE_TIME` is negative. Zero would not do: the
clock of Windows stands still for 15.6 ms at a time.
"""

import asyncio
import gc
import logging
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec import json
from yarl import URL

from consensual._host import scheduling
from consensual.machines import KeyValueStore
from consensual.raft import Node, communication
from consensual.raft.admin import regular_verification
from consensual.raft.driver.apply import capture
from consensual.raft.errors import NodeStopped, SnapshotFailed
from tests.support.waiting import until
from tests.unit.raft.node.snapshots.words import Words

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.filterwarnings('ignore:This process .* is multi-threaded:DeprecationWarning'),
]

needs_fork = pytest.mark.skipif(sys.platform != 'linux', reason='other systems copy in slices')


@pytest.fixture(autouse=True)
def every_state_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(capture, 'SLICE_TIME', -1.0)
    monkeypatch.setattr(scheduling, 'SLICE_TIME', -1.0)


@asynccontextmanager
async def open_empty_node(machine: Any, **options: Any) -> AsyncIterator[Node]:
    nodes: dict[URL, Node] = {}
    sender = communication.Sender(['memory://a'], nodes)
    node = Node.from_url('memory://a', sender=sender, state_machine=machine, **options)
    async with node:
        communication.Receiver(node, nodes).start()
        yield node


@asynccontextmanager
async def open_node(machine: Words, **options: Any) -> AsyncIterator[Node]:
    """Open a node that has applied three commands."""
    async with open_empty_node(machine, **options) as node:
        await node.solo()
        for word in ('one', 'two', 'three'):
            await node.execute('say', word)
        yield node


async def begin_backup(node: Node, machine: Words) -> 'asyncio.Task[Any]':
    """Begin a backup; return a task for the process that has read the state, and the words."""

    async def back_up() -> Any:
        backup = await node.operations.back_up()
        return json.decode(backup.snapshot.data)['state']['words']

    machine.is_being_read.clear()
    task = asyncio.create_task(back_up())
    await machine.is_being_read.wait()
    return task


@pytest.mark.more
@needs_fork
async def test_large_state_is_copied_by_a_forked_process() -> None:
    """Later commands do not change the copy."""
    machine = Words()
    async with open_node(machine, may_fork=True) as node:
        machine.on_line = lambda: os.getpid() == parent and pytest.fail('read without a fork')
        parent = os.getpid()
        reading = await begin_backup(node, machine)
        await node.execute('say', 'later')
        assert (await reading)[1:] == ['one', 'two', 'three']
        await node.take_snapshot()
        assert (await node.verify()).agreeing == (node.url,)


@pytest.mark.more
@needs_fork
async def test_error_in_the_forked_process_is_raised_to_the_caller() -> None:
    def fail() -> None:
        raise ValueError('no words')

    machine = Words()
    async with open_node(machine, may_fork=True) as node:
        machine.on_line = fail
        with pytest.raises(SnapshotFailed, match='raised ValueError'):
            await node.operations.back_up()


@pytest.mark.more
@needs_fork
async def test_after_a_forked_process_was_ended_the_next_copy_needs_none() -> None:
    """For example, the system ends it when memory runs out."""
    parent = os.getpid()

    def end_child() -> None:
        if os.getpid() != parent:
            os.kill(os.getpid(), signal.SIGKILL)

    machine = Words()
    async with open_node(machine, may_fork=True) as node:
        machine.on_line = end_child
        for _ in range(2):
            with pytest.raises(SnapshotFailed, match='ended early'):
                await node.operations.back_up()
            assert await (await begin_backup(node, machine)) == [parent, 'one', 'two', 'three']


@pytest.mark.more
@needs_fork
async def test_code_of_the_program_writes_nothing_in_the_forked_process(
    capfd: pytest.CaptureFixture[str],
) -> None:
    """It belongs to the copy only. Locks of the log file can be held by threads of the parent."""

    def write() -> None:
        print('printed')  # noqa: T201
        logging.getLogger('program').critical('logged')

    machine = Words()
    async with open_node(machine, may_fork=True) as node:
        machine.on_line = write
        assert (await (await begin_backup(node, machine)))[1:] == ['one', 'two', 'three']
    assert capfd.readouterr() == ('', '')


@pytest.mark.more
@needs_fork
async def test_signal_handlers_of_the_host_do_not_run_in_the_forked_process(tmp_path: Path) -> None:
    """A signal to the process group reaches both processes."""
    before = signal.signal(signal.SIGUSR1, lambda *_: (tmp_path / 'handled').touch())
    machine, host = Words(), os.getpid()
    try:
        async with open_node(machine, may_fork=True) as node:
            machine.on_line = lambda: os.getpid() == host or signal.raise_signal(signal.SIGUSR1)
            assert (await (await begin_backup(node, machine)))[1:] == ['one', 'two', 'three']
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert not (tmp_path / 'handled').exists()


@pytest.mark.more
@needs_fork
async def test_program_may_ignore_the_end_of_its_children() -> None:
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    machine = Words()
    try:
        async with open_node(machine, may_fork=True) as node:
            assert (await (await begin_backup(node, machine)))[1:] == ['one', 'two', 'three']
    finally:
        signal.signal(signal.SIGCHLD, before)


@pytest.mark.more
@needs_fork
async def test_forked_process_ends_with_its_node() -> None:
    parent = os.getpid()
    machine = Words()
    async with open_node(machine, may_fork=True) as node:
        machine.on_line = lambda: os.getpid() == parent or signal.pause()
        reading = await begin_backup(node, machine)
        await node.stop()
        with pytest.raises(SnapshotFailed, match='ended early'):
            await reading
        await node.start()
        machine.on_line = lambda: os.getpid() == parent and pytest.fail('read without a fork')
        assert (await (await begin_backup(node, machine)))[1:] == ['one', 'two', 'three']


async def test_commands_wait_while_the_state_is_read_in_slices() -> None:
    machine, turns = Words(), list[int]()
    async with open_node(machine) as node:
        loop = asyncio.get_running_loop()
        machine.on_line = lambda: loop.call_soon(turns.append, 1)
        reading = await begin_backup(node, machine)
        await node.execute('say', 'later')
        assert len(turns) == 3, 'the command did not wait, or the loop had no turns'
        assert await reading == [os.getpid(), 'one', 'two', 'three']
        assert machine.words[-1] == 'later'


@pytest.mark.more
async def test_copy_in_slices_ends_when_the_node_stops() -> None:
    machine = Words()
    async with open_node(machine) as node:
        reading = await begin_backup(node, machine)
        await node.stop()
        with pytest.raises(SnapshotFailed, match='try again'):
            await reading
        await node.start()
        await node.execute('say', 'later')
        assert machine.words == ['one', 'two', 'three', 'later']


@pytest.mark.more
async def test_node_starts_again_after_its_loop_was_closed_during_a_copy() -> None:
    machine = Words()
    sender = communication.Sender(['memory://a'], {})
    node = Node.from_url('memory://a', sender=sender, state_machine=machine)

    async def begin() -> None:
        await node.solo()
        for word in range(100):
            await node.execute('say', word)
        await begin_backup(node, machine)

    def close_during_a_copy() -> None:
        loop = asyncio.new_event_loop()
        loop.set_exception_handler(lambda *_: None)  # its tasks are destroyed while pending
        loop.run_until_complete(begin())
        loop.close()

    await asyncio.to_thread(close_during_a_copy)
    await node.stop()
    async with node:
        await node.ensure_linearizable()
        await node.take_snapshot()
        await node.execute('say', 'later')
    assert machine.words == [*range(100), 'later']


async def test_stop_as_a_snapshot_begins_leaves_no_error_that_is_never_retrieved() -> None:
    """The task of the snapshot is cancelled before its first step, while the copy is being made."""
    errors: list[str] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, it: errors.append(it['message']))

    async def stop_and_take() -> None:
        async with open_node(Words()) as node:
            stopping = asyncio.create_task(node.stop())
            taking = asyncio.create_task(node.take_snapshot())
            await stopping
            with pytest.raises(NodeStopped):
                await taking

    await stop_and_take()
    await asyncio.sleep(0)
    gc.collect()
    assert errors == []


async def test_state_is_restored_in_slices_and_changes_at_the_end() -> None:
    machine, seen = Words(), list[Any]()
    async with open_node(machine) as node:
        backup = await node.operations.back_up()
    machine = Words()
    async with open_empty_node(machine) as node:
        loop = asyncio.get_running_loop()
        machine.on_line = lambda: loop.call_soon(lambda: seen.append([*machine.words]))
        await node.operations.restore(backup)
        assert seen == [[]] * len(seen)
        assert len(seen) >= 3, 'the loop had no turns'
        assert machine.words == ['one', 'two', 'three']


async def test_large_state_can_be_left_out_of_a_comparison() -> None:
    machine = Words()
    async with open_node(machine) as node:
        assert (await node.operations.verify(only_small=True)).agreeing == (node.url,), 'only slow'
        await node.execute('say', 'x' * capture.SMALL_SIZE)
        result = await node.operations.verify(only_small=True)
        assert [unverified.url for unverified in result.unverified] == [node.url]
        assert 'its state is large' in str(result)


@pytest.mark.more
@pytest.mark.parametrize('may_fork', [pytest.param(True, marks=needs_fork), False])
async def test_large_state_is_compared_every_day_if_commands_do_not_wait(
    may_fork: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(regular_verification, 'DAY', 0.1)
    monkeypatch.setattr(regular_verification, 'EARLY', ())
    caplog.set_level(logging.INFO)
    machine = Words()
    async with open_node(machine, may_fork=may_fork) as node:
        await node.execute('say', 'x' * capture.SMALL_SIZE)
        verifying = asyncio.create_task(regular_verification.verify_regularly(node, None))
        await asyncio.wait_for(machine.is_being_read.wait(), 60)
        await (until(lambda: 'is the same on' in caplog.text) if may_fork else asyncio.sleep(0.2))
        assert ('is the same on' in caplog.text) is may_fork
        verifying.cancel()


class CountingStore(KeyValueStore):
    """Counts its copies."""

    copies = 0

    def snapshot(self) -> Any:
        self.copies += 1
        return super().snapshot()


class LendingStore(CountingStore):
    def lend_state(self) -> Any:
        return super().lend_state()


@pytest.mark.more
@pytest.mark.parametrize(
    ('cls', 'may_fork', 'copies'),
    [
        pytest.param(LendingStore, True, 0, marks=needs_fork),
        (LendingStore, False, 1),
        (CountingStore, True, 1),
    ],
)
async def test_store_is_not_copied_for_a_forked_process_unless_it_has_a_snapshot_of_its_own(
    cls: type[CountingStore], may_fork: bool, copies: int
) -> None:
    """With a million keys, the copy would block the event loop for longer than the fork."""
    store = cls()
    async with open_empty_node(store, may_fork=may_fork) as node:
        await node.solo()
        await node.execute('put', {'key': 'a', 'value': 1})
        store.copies = 0
        backup = await node.operations.back_up()
        assert store.copies == copies
        assert backup.snapshot is not None
        assert json.decode(backup.snapshot.data)['state'] == store.snapshot()


@needs_fork
@pytest.mark.more
@pytest.mark.parametrize(
    ('cls', 'size', 'forks'),
    [
        (KeyValueStore, 100, 1),
        (KeyValueStore, 10_000, 0),
        (KeyValueStore, 100_000, 1),
        (CountingStore, 10_000, 1),  # its own `snapshot` would need a pause
    ],
)
async def test_store_is_not_forked_if_a_copy_costs_less(
    cls: type[KeyValueStore], size: int, forks: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = cls()
    async with open_empty_node(store, may_fork=True) as node:
        await node.solo()
        await node.execute('put', {'key': 'a', 'value': 'x' * size})
        monkeypatch.setattr(os, 'fork', fork := Mock(wraps=os.fork))
        backup: Any = await node.operations.back_up()
        assert fork.call_count == forks
        assert json.decode(backup.snapshot.data)['state'] == store.snapshot()
