"""`Applier` applies each entry once, at its index, whatever happens while it yields to the loop."""

import asyncio
from types import SimpleNamespace

import pytest

from consensual.raft import Entry
from consensual.raft.core.command_batches import pack
from consensual.raft.core.configuration import Configuration
from consensual.raft.core.log import Reconfiguration
from consensual.raft.core.versions import Program
from consensual.raft.errors import InvariantViolated, NodeStopped
from consensual.raft.interfaces import MachineHooks
from tests.support.blockable_loop import loop as loop  # noqa: PLC0414 - a fixture
from tests.support.blockable_loop import second_loop as second_loop  # noqa: PLC0414
from tests.unit.raft.node.blockable import on_blockable_loop
from tests.unit.raft.node.processors.appliers import (
    WordList,
    make_applier,
    open_session,
    say_command,
    snapshot_of,
)
from tests.unit.raft.node.snapshotting_cluster import PausableExecutor

WORDS = [*'abcdefgh']
COMMANDS = [say_command(sequence, word) for sequence, word in enumerate(WORDS)]
[BATCH] = pack([entry.payload for entry in COMMANDS[:4]], 100, 1000)
LOG = [open_session(), Entry(1, 0.0, BATCH), *COMMANDS[4:]]
ACTIVATION = Entry(1, 0.0, Reconfiguration(Configuration(), program=Program(changes=('new',))))


class SlowWords(WordList):
    """Each word blocks the loop for so long that the applier yields. A migration is awaited."""

    def __init__(self):
        super().__init__()
        self.consensual_hooks = MachineHooks(use=self.use)
        PausableExecutor()

    def use(self, _, *, is_restoring):
        return None if is_restoring else self.processor_result

    def say(self, word):
        asyncio.get_running_loop().block(0.1)
        self.words.append(word)

    def restore_in_steps(self, value):
        for _ in value:
            asyncio.get_running_loop().block(0.1)
            yield
        self.words = value


def commit(applier, entries, first=1):
    applier.add_committed(first, entries)
    applier.worker.run()


async def begin(entries=LOG):
    """Return a machine and its applier, which has run for one slice."""
    machine = SlowWords()
    applier = make_applier(machine)
    commit(applier, entries)
    return machine, applier


async def settle():
    await asyncio.sleep(10)


@pytest.mark.parametrize('awaited', [[], [ACTIVATION]], ids=['plain', 'after a migration'])
@on_blockable_loop
async def test_backlog_is_applied_in_slices_without_a_further_event(awaited):
    log = [LOG[0], *awaited, *LOG[1:]]
    machine, applier = await begin(log)
    commit(applier, [say_command(8, 'x'), say_command(9, 'y')] * 5, len(log) + 1)
    machine.processor_result.set_result(None)
    await asyncio.sleep(0)
    assert len(machine.words) < len(WORDS)
    await settle()
    assert (machine.words, applier.applied_index) == ([*WORDS, 'x', 'y'], len(log) + 10)


@on_blockable_loop
async def test_stop_in_a_batch_fails_captures_and_the_next_start_continues_it():
    machine, applier = await begin()
    before = applier.call_between_commands(machine.snapshot, is_capture=True)
    await applier.stop()
    assert isinstance(before.exception(), NodeStopped)
    after = applier.call_between_commands(machine.snapshot, is_capture=True)
    assert isinstance(after.exception(), NodeStopped)
    await settle()
    assert machine.words == WORDS[:1]
    applier.start(asyncio.get_running_loop())
    commit(applier, LOG)
    await settle()
    assert (machine.words, applier.applied_index) == (WORDS, len(LOG))


@pytest.mark.parametrize('is_restoring', [False, True])
def test_work_of_a_closed_loop_is_dropped(loop, second_loop, is_restoring):
    async def interrupt():
        machine, applier = await begin()
        capture = applier.call_between_commands(machine.snapshot, is_capture=True)
        capture.add_done_callback(id)  # like a waiting task, it needs the loop
        if is_restoring:
            applier.restore(snapshot_of(20, *'other'))
        return machine, applier

    async def resume():
        applier.abandon()
        applier.start(second_loop)
        commit(applier, LOG)
        await settle()

    machine, applier = loop.run_until_complete(interrupt())
    loop.close()
    second_loop.run_until_complete(resume())
    assert (machine.words, applier.applied_index) == (WORDS, len(LOG))


@pytest.mark.parametrize('awaited', [[], [ACTIVATION]], ids=['in a batch', 'in a migration'])
@on_blockable_loop
async def test_reset_drops_the_backlog_and_erases_the_state_once(awaited):
    machine, applier = await begin([LOG[0], *awaited, *LOG[1:]])
    capture = applier.call_between_commands(machine.snapshot, is_capture=True)
    applier.reset(is_requested=True)
    assert capture.done() or awaited
    assert applier.checksums.is_empty
    commit(applier, [open_session(), say_command(0, 'new'), ACTIVATION])
    machine.processor_result.set_result(None)
    await settle()
    assert (machine.words, applier.applied_index) == (['new'], 3)


@pytest.mark.parametrize('seconds', [0, 10], ids=['in a batch', 'in a migration'])
@on_blockable_loop
async def test_machine_without_reset_continues_after_an_erasure(seconds):
    machine = SlowWords()
    plain = SimpleNamespace(
        processors=machine.processors, consensual_hooks=machine.consensual_hooks
    )
    applier = make_applier(plain)
    log = [*LOG[:2], ACTIVATION, *LOG[2:]]
    commit(applier, log)
    await asyncio.sleep(seconds)
    applier.reset(is_requested=False)
    commit(applier, log)
    machine.processor_result.set_result(None)
    await settle()
    assert (machine.words, applier.applied_index) == (WORDS, len(log))


@pytest.mark.parametrize('turns', range(8))
@on_blockable_loop
async def test_snapshot_replaces_the_backlog_and_an_unfinished_restore(turns):
    machine, applier = await begin()
    applier.restore(snapshot_of(10, *'old'))
    for _ in range(turns):
        await asyncio.sleep(0)
    applier.restore(snapshot_of(20, 'new'))
    commit(applier, [say_command(9, 'next')], 21)
    await settle()
    assert (machine.words, applier.applied_index) == (['new', 'next'], 21)


@pytest.mark.parametrize('place', ['restore', 'async handler'])
def test_keyboard_interrupt_reaches_the_program(loop, place):
    def interrupt(_):
        raise KeyboardInterrupt

    async def interrupt_later(_):
        await asyncio.sleep(0.5)
        interrupt(None)

    async def prepare():
        machine = SlowWords()
        machine.restore_in_steps = interrupt
        machine.processors['say'] = interrupt_later
        applier = make_applier(machine)
        if place == 'restore':
            loop.call_later(0.5, applier.restore, snapshot_of(5))
        else:
            commit(applier, LOG)

    loop.set_exception_handler(lambda *_: None)  # nothing awaits the interrupted task
    loop.run_until_complete(prepare())
    loop.call_later(1, loop.stop)
    with pytest.raises(KeyboardInterrupt):
        loop.run_forever()


@on_blockable_loop
async def test_each_command_of_a_rejected_batch_has_an_index():
    """Otherwise later commands would get another `Context.index` than on earlier releases."""
    _, applier = await begin([Entry(1, 0.0, BATCH)])
    assert applier.applied_count == 4


@on_blockable_loop
async def test_flag_that_only_an_erased_log_has_activated_is_inactive_again():
    seen = []
    processors = {'say': lambda _, *, context: seen.append('new' in context.changes)}
    applier = make_applier(SimpleNamespace(processors=processors))
    commit(applier, [open_session(), COMMANDS[0], ACTIVATION])
    applier.reset(is_requested=False)
    commit(applier, [open_session(), *COMMANDS[:2], ACTIVATION, COMMANDS[2]])
    assert seen == [False, False, True]


@on_blockable_loop
async def test_applier_that_is_abandoned_in_a_migration_cannot_start_again():
    machine, applier = await begin([ACTIVATION])
    applier.abandon()
    with pytest.raises(InvariantViolated):
        applier.start(asyncio.get_running_loop())
    machine.processor_result.set_result(None)
    await settle()


@on_blockable_loop
async def test_task_that_ends_as_it_is_created_does_not_stop_the_applier(monkeypatch):
    """An eager task factory does that if the awaited work never suspends."""

    def run_eagerly(coroutine):
        with pytest.raises(StopIteration):
            coroutine.send(None)
        return machine.processor_result

    machine, applier = await begin([open_session()])
    machine.processor_result.set_result(None)
    monkeypatch.setattr(asyncio.get_running_loop(), 'create_task', run_eagerly)
    commit(applier, [ACTIVATION], 2)
    commit(applier, COMMANDS, 3)
    await settle()
    assert machine.words == WORDS
