"""A simulated disk keeps durable writes after a crash, and has the faults that a test requests."""

import errno
from asyncio import Future
from collections.abc import Callable
from random import Random
from unittest.mock import patch
from zlib import crc32

import pytest

from consensual.raft.core.configuration import Configuration
from consensual.raft.core.effects import HardState, Snapshot, Stored, Write
from consensual.raft.core.log import Entry, NoOp, Reconfiguration
from consensual.raft.errors import StorageLocked
from consensual.storage.memory import StoredState
from consensual.testing.simulation.disk import Disk, MountedDisk
from consensual.testing.simulation.process import Process
from consensual.testing.simulation.virtual_clock import VirtualClock

SEEDS = range(20)


class Machine:
    """One disk, and processes that use it one after another."""

    def __init__(self, seed: int = 0, *, write_time: float = 0.0) -> None:
        self.clock = VirtualClock()
        self.disk = Disk(self.clock, Random(seed), write_time=write_time)
        self.boot()

    def boot(self) -> None:
        self.process = Process(self.clock)
        self.storage = self.disk.mount(self.process)
        self.storage.load()

    def crash(self) -> None:
        self.process.kill()
        self.disk.unmount()

    def write(self, *terms: int, first: int = 1) -> 'Future[None] | None':
        """Write entries with these terms to the log, from the index `first` on."""
        return self.storage.write(write_of(*terms, first=first))


def write_of(*terms: int, first: int = 1, incarnation: str = 'i') -> Write:
    """Return a write of entries with these terms, and of a hard state with the highest one."""
    hard_state = HardState(incarnation, current_term=max(terms))
    return Write(1, hard_state, first_index=first, entries=entries_of(*terms))


def snapshot_of(index: int, term: int) -> Snapshot:
    configuration = Reconfiguration(Configuration())
    return Snapshot(
        index,
        term,
        time=0.0,
        configuration_index=1,
        configuration_term=1,
        configuration=configuration,
        data=b'state',
        checksum=crc32(b'state'),
    )


def entries_of(*terms: int) -> list[Entry]:
    return [Entry(term, time=0.0, payload=NoOp()) for term in terms]


def errno_of_write(machine: Machine) -> int | None:
    """Write, and let a second pass. Return the errno of the error; None if the write succeeded."""
    try:
        written = machine.write(1)
    except OSError as error:
        return error.errno
    if written is None:
        return None
    machine.clock.run(1.0)
    error = written.exception()
    assert error is None or isinstance(error, OSError)
    return None if error is None else error.errno


def test_new_disk_is_empty() -> None:
    disk = Machine().disk
    assert (disk.hard_state, disk.contents.entries) == (None, [])
    assert (disk.term, disk.incarnation) == (0, '')
    assert not disk.holds(index=1, term=0)
    assert Machine().storage.load() is None


def test_write_replaces_hard_state_and_the_end_of_the_log() -> None:
    machine = Machine()
    assert machine.write(1, 1, 1) is None
    assert machine.write(2, 2, first=3) is None
    machine.storage.write(Write(2, first_index=5, entries=entries_of(2)))
    machine.storage.write(Write(3, HardState('i', current_term=7)))
    disk = machine.disk
    assert disk.hard_state == HardState('i', current_term=7)
    assert disk.contents.entries == entries_of(1, 1, 2, 2, 2)
    assert (disk.term, disk.incarnation) == (7, 'i')
    assert [index for index in range(7) if disk.holds(index, term=2)] == [3, 4, 5]


def test_durable_data_survives_a_crash() -> None:
    machine = Machine()
    machine.write(1, 2)
    machine.crash()
    stored = machine.disk.mount(Process(machine.clock)).load()
    assert stored == Stored(HardState('i', current_term=2), entries_of(1, 2))


def test_loaded_data_is_a_copy() -> None:
    machine = Machine()
    machine.write(1)
    stored = machine.storage.load()
    machine.write(1, first=2)
    assert stored is not None
    assert stored.entries == entries_of(1)


@pytest.mark.parametrize('seed', SEEDS)
def test_write_takes_between_half_and_all_of_the_write_time(seed: int) -> None:
    machine = Machine(seed, write_time=0.2)
    written = machine.write(1)
    assert written is not None
    assert machine.disk.hard_state is None
    assert machine.clock.run_until(written.done, limit=1.0)
    assert 0.1 <= machine.clock.now <= 0.2
    assert (written.exception(), machine.disk.term) == (None, 1)


def test_disk_is_locked_while_another_process_uses_it() -> None:
    machine = Machine()
    other = machine.disk.mount(Process(machine.clock, 'other'))
    with pytest.raises(StorageLocked, match='in use'):
        other.load()
    assert machine.storage.load() is None
    machine.storage.close()
    assert other.load() is None
    machine.storage.close()
    with pytest.raises(StorageLocked):
        machine.storage.load()
    machine.disk.unmount()
    assert machine.storage.load() is None


def test_writes_to_a_full_disk_fail_until_there_is_space() -> None:
    machine = Machine()
    machine.disk.is_full = True
    assert not machine.disk.has_failed
    assert [errno_of_write(machine) for _ in range(3)] == [errno.ENOSPC] * 3
    assert (machine.disk.hard_state, machine.disk.has_failed) == (None, True)
    machine.disk.is_full = False
    assert errno_of_write(machine) is None
    assert machine.disk.term == 1


@pytest.mark.parametrize('is_written', [False, True])
@pytest.mark.parametrize('write_time', [0.0, 0.1])
def test_next_write_fails_and_may_be_durable(is_written: bool, write_time: float) -> None:
    """After an error, the data may be durable nevertheless."""
    machine = Machine(write_time=write_time)
    machine.disk.fail_next_write(is_written=is_written)
    assert errno_of_write(machine) == errno.EIO
    assert (machine.disk.term, machine.disk.has_failed) == (int(is_written), True)
    machine.crash()
    machine.boot()
    assert not machine.disk.has_failed
    assert errno_of_write(machine) is None


def test_write_error_is_raised_by_the_call_or_by_its_future() -> None:
    """Storages may do either, so the seed decides."""

    def is_raised(seed: int) -> bool:
        machine = Machine(seed)
        machine.disk.is_full = True
        try:
            return machine.write(1) is None
        except OSError:
            return True

    assert {is_raised(seed) for seed in SEEDS} == {False, True}


def test_requested_write_faults_end_with_the_process() -> None:
    machine = Machine()
    machine.disk.fail_next_write(is_written=False)
    machine.disk.crash_at_write(1, machine.crash, is_durable=False)
    machine.crash()
    machine.boot()
    assert machine.write(1) is None
    assert machine.process.is_alive


def test_unfinished_write_is_durable_completely_or_not_at_all_after_a_crash() -> None:
    def state_after_crash(seed: int) -> tuple[int, int]:
        machine = Machine(seed, write_time=1.0)
        written = machine.write(3, 3, 3)
        assert written is not None
        machine.clock.run(0.1)
        machine.crash()
        state = machine.disk.term, machine.disk.contents.last_index
        machine.clock.run(5.0)
        assert state == (machine.disk.term, machine.disk.contents.last_index)
        assert not written.done()
        return state

    assert {state_after_crash(seed) for seed in SEEDS} == {(0, 0), (3, 3)}
    assert state_after_crash(1) == state_after_crash(1)  # the seed decides


def test_crash_keeps_earlier_writes() -> None:
    for seed in SEEDS:
        machine = Machine(seed)
        machine.write(1, 1)
        machine.disk.write_time = 1.0
        machine.write(2, first=2)
        machine.crash()
        assert machine.disk.contents.entries in (entries_of(1, 1), entries_of(1, 2))


@pytest.mark.parametrize('write_time', [0.0, 0.5])
@pytest.mark.parametrize('is_durable', [False, True])
@pytest.mark.parametrize('number', [1, 3])
def test_crash_at_a_write_ends_the_process_during_the_write(
    number: int, is_durable: bool, write_time: float
) -> None:
    """The process does not learn whether its write is durable, and runs no further callback."""
    machine = Machine(write_time=write_time)
    ran, crashes = list[int](), list[float]()

    def crash() -> None:
        crashes.append(machine.clock.now)
        machine.crash()

    machine.disk.crash_at_write(number, crash, is_durable=is_durable)
    for _ in range(number - 1):
        machine.write(1)
        machine.clock.run(1.0)
    written = machine.write(2)
    machine.process.call_soon(ran.append, 1)
    assert written is not None
    machine.clock.run(1.0)
    assert crashes == [number - 1.0]  # one second passed after each earlier write
    assert (ran, written.done(), machine.process.is_alive) == ([], False, False)
    expected = 2 if is_durable else min(1, number - 1)
    assert machine.disk.term == expected
    machine.boot()
    machine.write(9)
    machine.clock.run(1.0)
    assert machine.disk.term == 9


def test_killed_process_cannot_write() -> None:
    machine = Machine()
    machine.process.kill()
    written = machine.write(1)
    machine.clock.run(1.0)
    assert written is not None
    assert not written.done()
    assert machine.disk.hard_state is None


def test_on_replaced_receives_the_old_incarnation_and_its_entries() -> None:
    """An incarnation is the random id of a node's data. Here i is replaced by j."""
    machine, replaced = Machine(), list[tuple[str, StoredState]]()
    on_replaced: Callable[..., None] = lambda *old: replaced.append(old)  # noqa: E731
    machine.disk.on_replaced = on_replaced
    machine.write(1, 1)
    machine.write(2, first=3)
    assert replaced == []
    machine.storage.write(Write(2, HardState('j'), first_index=1, entries=()))
    ((incarnation, contents),) = replaced
    assert (incarnation, contents.entries) == ('i', entries_of(1, 1, 2))
    assert (machine.disk.incarnation, machine.disk.contents.entries) == ('j', [])


def test_write_completes_although_its_future_is_cancelled() -> None:
    machine = Machine(write_time=0.1)
    written = machine.write(1)
    assert written is not None
    written.cancel()
    machine.clock.run(1.0)
    assert machine.disk.term == 1


def test_repr_of_a_mounted_disk_shows_its_entries() -> None:
    machine = Machine()
    machine.write(1)
    assert isinstance(machine.storage, MountedDisk)
    assert '1 from 1 on' in repr(machine.storage)


def test_disk_holds_the_entries_that_its_snapshot_covers() -> None:
    machine = Machine()
    machine.write(1, 1, 2, 2, 3)
    machine.storage.write(Write(2, snapshot=snapshot_of(index=4, term=2), log_start=3))
    disk = machine.disk
    assert disk.contents.entries == entries_of(2, 2, 3)
    # Entries 1 and 2 are only in the snapshot, which does not have their terms. So each term up to
    # that of the snapshot is possible.
    assert [index for index in range(7) if disk.holds(index, term=2)] == [1, 2, 3, 4]
    assert [index for index in range(4) if disk.holds(index, term=1)] == [1, 2]
    assert not disk.holds(index=1, term=3)
    machine.crash()
    machine.boot()
    assert machine.storage.load() == Stored(
        HardState('i', current_term=3),
        entries_of(2, 2, 3),
        snapshot_of(index=4, term=2),
        first_index=3,
    )


def test_snapshot_that_replaces_the_log_is_written_atomically() -> None:
    def log_after_crash(seed: int) -> tuple[int, int, bool]:
        machine = Machine(seed)
        machine.write(1, 1)
        machine.disk.write_time = 1.0
        snapshot = snapshot_of(index=7, term=2)
        machine.storage.write(Write(2, first_index=8, snapshot=snapshot, log_start=8))
        machine.clock.run(0.1)
        machine.crash()
        contents = machine.disk.contents
        return contents.first_index, contents.last_index, contents.snapshot is not None

    # With the snapshot, the log is empty, so its last index is before its first one.
    assert {log_after_crash(seed) for seed in SEEDS} == {(1, 2, False), (8, 7, True)}


def test_write_time_can_be_patched() -> None:
    disk = Machine(write_time=0.2).disk
    with patch.object(disk, 'write_time', 0.5):
        assert disk.write_time == 0.5
    assert disk.write_time == 0.2
