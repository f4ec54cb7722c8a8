"""After any sequence of writes and restarts, memory and file contain what `Write` describes."""

from contextlib import closing
from pathlib import Path
from random import Random
from zlib import crc32

import pytest
from msgspec.structs import replace

from consensual.raft import Stored, Write
from consensual.raft.errors import InvariantViolated, StorageFailed
from consensual.raft.records import Snapshot, SnapshotData
from consensual.storage.memory import StoredState
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import HARD_STATE, SNAPSHOT, append, command
from tests.unit.storage.kill_points import load
from tests.unit.storage.written_files import write_all

pytestmark = pytest.mark.usefixtures('unsynced')

CHUNK = SnapshotData.CHUNK_SIZE


def draw_snapshot(random: Random, index: int) -> Snapshot:
    data = random.randbytes(1) * random.choice([0, 1, 9, CHUNK, CHUNK + 1])
    return replace(SNAPSHOT, index=index, data=data, checksum=crc32(data))


def draw_write(random: Random, old: Stored) -> tuple[Write, Stored]:
    """Return a write that a node with this data could make, and the data after it."""
    start, end = old.first_index, old.first_index + len(old.entries)
    covered = old.snapshot.index if old.snapshot else 0
    entries = [command(random.randrange(1000)) for _ in range(random.randrange(5))]
    match random.choice(['vote', 'append', 'append', 'append', 'compact', 'install', 'reset']):
        case 'append':
            first = random.choice([end, random.randint(covered + 1, end)])
            new = replace(old, entries=[*old.entries[: first - start], *entries])
            return Write(0, None, first, entries), new
        case 'compact' if end > 1:
            snapshot = draw_snapshot(random, random.randint(max(covered, 1), end - 1))
            log_start = random.randint(1, snapshot.index + 1)
            first = max(start, log_start)
            new = Stored(old.hard_state, old.entries[first - start :], snapshot, first)
            return Write(0, snapshot=snapshot, log_start=log_start), new
        case 'install':  # may follow a reset, so the log may start earlier than before
            snapshot = draw_snapshot(random, random.randint(1, end + 3))
            first = snapshot.index + 1
            new = Stored(old.hard_state, entries, snapshot, first)
            return Write(0, None, first, entries, snapshot, first), new
        case 'reset':
            return Write(0, HARD_STATE, 1, entries), Stored(HARD_STATE, entries, None, 1)
    vote = replace(old.hard_state, current_term=old.hard_state.current_term + 1)
    return Write(0, vote), replace(old, hard_state=vote)


def streamed(data: bytes) -> SnapshotData:
    return SnapshotData(len(data), lambda number: data[number * CHUNK : (number + 1) * CHUNK])


@pytest.mark.parametrize('seed', range(3))
def test_memory_contains_the_result_of_each_write(seed: int) -> None:
    random, state, expected = Random(seed), StoredState(), Stored(HARD_STATE, [], None, 1)
    assert (state.stored(), state.last_index) == (None, 0)
    state.apply(Write(0, HARD_STATE))
    for _ in range(100):
        earlier, expected_earlier = state.copy(), expected
        write, expected = draw_write(random, expected)
        state.apply(write)
        assert (earlier.stored(), state.stored()) == (expected_earlier, expected)
        assert state.last_index == expected.first_index + len(expected.entries) - 1


@pytest.mark.parametrize('seed', range(3))
def test_file_contains_the_result_of_all_writes_after_each_restart(
    tmp_path: Path, seed: int
) -> None:
    """Snapshots are staged in full, in part or not at all. Streamed ones stay readable."""
    random, expected = Random(seed), Stored(HARD_STATE, [], None, 1)
    path = write_all(tmp_path / 'node.db', [Write(0, HARD_STATE)])
    for _ in range(12):
        with closing(Database(path)) as database:
            assert database.load() == expected
            in_use = []
            for _ in range(random.randint(1, 8)):
                write, expected = draw_write(random, expected)
                if write.snapshot is not None:
                    data = write.snapshot.data
                    if random.random() < 0.4:
                        in_use.append((streamed(data), data))
                        data = in_use[-1][0]
                        write = replace(write, snapshot=replace(write.snapshot, data=data))
                    for _ in range(random.randrange(3)):
                        database.stage_chunk(random.choice([data, data, b'abandoned']))
                database.write(write)
            assert all(bytes(data) == content for data, content in in_use)
    assert load(path) == expected


def test_last_index_is_that_of_a_snapshot_that_covers_more_than_the_log() -> None:
    state = StoredState()
    state.apply(replace(append(1), snapshot=SNAPSHOT))
    assert state.last_index == SNAPSHOT.index


@pytest.mark.parametrize(('first_index', 'log_start'), [(0, None), (3, None), (3, 1), (3, 2)])
def test_write_that_would_leave_a_gap_changes_nothing(
    first_index: int, log_start: int | None
) -> None:
    state = StoredState()
    state.apply(append(1))
    vote = replace(HARD_STATE, current_term=8)
    with pytest.raises(InvariantViolated):
        state.apply(Write(2, vote, first_index, [command(3)], log_start=log_start))
    assert state.stored() == Stored(HARD_STATE, [command(1)], None, 1)


def test_first_write_without_a_hard_state_is_not_acknowledged(tmp_path: Path) -> None:
    """The next load would refuse the file."""
    with pytest.raises(StorageFailed):
        write_all(tmp_path / 'node.db', [replace(append(1), hard_state=None)])
    assert load(tmp_path / 'node.db') is None
