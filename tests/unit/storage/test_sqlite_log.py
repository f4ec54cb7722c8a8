"""The table `log` of `SQLiteStorage`: the entries of a write share a row."""

import json
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from consensual.raft import RELEASE, Entry, Stored, Write
from consensual.raft.core.log import Command
from consensual.raft.errors import StorageCorrupted
from consensual.storage import MemoryStorage
from consensual.storage.sqlite import format_1, schema
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import (
    ENTRIES,
    HARD_STATE,
    SNAPSHOT,
    STORED,
    command,
    execute,
    make_format_1,
)
from tests.unit.storage.kill_points import load, recorded
from tests.unit.storage.written_files import write_all

pytestmark = pytest.mark.usefixtures('unsynced')

LOG = [
    Write(1, HARD_STATE, 1, [command(1)]),
    Write(2, None, 2, [command(index) for index in range(2, 7)]),
    Write(3, None, 7, [command(index) for index in range(7, 10)]),
]
"""Writes of entries 1 to 9, in rows of 1, 5 and 3 entries."""

NEW = Entry(2, 99.0, Command(1, 99, 1, 'act', 'new'))


def compaction(log_start: int) -> Write:
    """Return a write that drops the entries before this index. A snapshot covers them."""
    return Write(4, snapshot=replace(SNAPSHOT, index=log_start - 1), log_start=log_start)


def model_of(writes: Sequence[Write]) -> Stored | None:
    """Return the data that a storage in memory has after the writes."""
    storage = MemoryStorage()
    for write in writes:
        storage.write(write)
    return storage.load()


def rows_of(path: Path) -> list[tuple[int, int]]:
    """Return the index of the last entry, and the number of entries, of each row."""
    with closing(sqlite3.connect(path)) as connection:
        rows = connection.execute(schema.SELECT_LOG).fetchall()
    return [(row[0], len(schema.entries_of(row))) for row in rows]


@pytest.mark.parametrize('log_start', [2, 4, 7, 9, 10, 12])
def test_entries_before_any_index_can_be_dropped(tmp_path: Path, log_start: int) -> None:
    """A row stays until all its entries are dropped."""
    writes = [*LOG, compaction(log_start)]
    path = write_all(tmp_path / 'node.db', writes)
    assert load(path) == model_of(writes)
    assert rows_of(path) == [row for row in ((1, 1), (6, 5), (9, 3)) if row[0] >= log_start]
    writes.append(Write(5, None, max(10, log_start), [NEW]))  # the log goes on
    assert load(write_all(path, writes[-1:])) == model_of(writes)


@pytest.mark.parametrize('log_start', [1, 4])
@pytest.mark.parametrize('entries', [[], [NEW], [NEW, NEW, NEW]])
def test_entries_from_any_index_on_can_be_replaced(
    tmp_path: Path, entries: list[Entry], log_start: int
) -> None:
    """The earlier entries of the same row are kept, also if others of them were dropped."""
    for index in range(log_start, 11):
        writes = [*LOG, *([compaction(log_start)] if log_start > 1 else [])]
        writes.append(Write(5, None, index, entries))
        path = write_all(tmp_path / f'{index}.db', writes)
        assert load(path) == model_of(writes), f'entry {index} was replaced'
        writes.append(Write(6, None, index + len(entries), [NEW]))
        assert load(write_all(path, writes[-1:])) == model_of(writes)


def test_entries_can_be_replaced_in_an_oversized_row_of_an_earlier_release(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Releases up to 0.6 counted characters instead of bytes, so a rewrite splits such a row.

    None of the new rows may consist of dropped entries, or the next load would refuse the file.
    """
    text = '\N{GRINNING FACE}' * (schema.LOG_ROW_BYTES // 13)
    entry = Entry(1, 1.0, Command(1, 1, 1, 'act', f'"{text}"'))
    writes = [Write(1, HARD_STATE, 1, [entry] * 10), compaction(7), Write(5, None, 9, [NEW])]
    with monkeypatch.context() as patch:
        patch.setattr(schema, 'payload_size', lambda payload: len(payload.parameters))
        path = write_all(tmp_path / 'node.db', writes[:1])
    assert rows_of(path) == [(10, 10)]
    assert load(write_all(path, writes[1:])) == model_of(writes)


@pytest.mark.more
def test_kill_at_any_moment_leaves_the_log_before_or_after_a_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The writes replace and drop entries in the middle of rows, and reset the node."""
    writes = [
        *LOG,
        Write(4, None, 4, [NEW, NEW]),
        compaction(3),
        Write(6, None, 5, []),
        Write(7, replace(HARD_STATE, incarnation='reset'), 1, [NEW]),
    ]
    path = tmp_path / 'node.db'
    with recorded(path, monkeypatch) as recorder, closing(Database(path)) as database:
        database.load()
        for number, write in enumerate(writes, 1):
            database.write(write)
            recorder.acknowledged = number
    states = [model_of(writes[:number]) for number in range(len(writes) + 1)]
    for files in recorder.kill_points():
        stored = load(files.write(tmp_path / 'killed.db'))
        assert stored in states[files.acknowledged : files.acknowledged + 2]


def test_reset_replaces_a_log_whose_entries_were_all_dropped(tmp_path: Path) -> None:
    vote = Write(5, replace(HARD_STATE, current_term=8))
    writes = [*LOG, compaction(10), vote, Write(6, HARD_STATE, 1, [NEW])]
    assert load(write_all(tmp_path / 'node.db', writes)) == Stored(HARD_STATE, [NEW], None, 1)


def test_large_write_is_split_into_several_rows(tmp_path: Path) -> None:
    """A row ends with the entry with which it reaches `LOG_ROW_BYTES`."""
    large = Entry(1, 1.0, Command(1, 1, 1, 'act', 'x' * schema.LOG_ROW_BYTES))
    half = Entry(1, 1.0, Command(1, 1, 1, 'act', 'x' * (schema.LOG_ROW_BYTES // 2)))
    writes = [Write(1, HARD_STATE, 1, [half, half, large, half, NEW, NEW, NEW])]
    path = write_all(tmp_path / 'node.db', writes)
    assert load(path) == model_of(writes)
    assert rows_of(path) == [(2, 2), (3, 1), (7, 4)]


def test_damaged_row_is_reported_with_its_entries(tmp_path: Path) -> None:
    path = write_all(tmp_path / 'node.db', LOG)
    execute(path, "UPDATE log SET entries = x'00' WHERE last = 6")
    with pytest.raises(StorageCorrupted, match='the row of log entries 2 to 6 fails its checksum'):
        load(path)


def test_damaged_row_is_not_written_again_with_a_valid_checksum(tmp_path: Path) -> None:
    """A write that replaces entries in the middle of a row has to read the row first."""
    with closing(Database(tmp_path / 'node.db')) as database:
        database.load()
        for write in LOG:
            database.write(write)
        with pytest.MonkeyPatch.context() as patch:  # as if the disk returned other bytes
            patch.setattr(schema, 'has_valid_checksum', lambda _: False)
            with pytest.raises(StorageCorrupted, match='the row of log entry 4 fails'):
                database.write(Write(4, None, 4, [NEW]))
        with pytest.raises(StorageCorrupted, match='an earlier write failed'):
            database.write(Write(5, None, 10, [NEW]))
    assert load(tmp_path / 'node.db') == model_of(LOG)


def test_stored_text_of_entries_does_not_change() -> None:
    """Later versions must read it. A new field of an entry needs a default value."""
    ((_, data, _),) = schema.log_rows(4, ENTRIES)
    assert data.decode() == (
        '[[5,1.25,["noop"]],'
        '[6,2.5,["session","opener"]],'
        '[6,3.0,["configuration",'
        '[[["alice:1","http://alice:1","incarnation of alice"]],[],[],[]],'
        '"request","",null,[],null,null]],'
        '[7,4.75,["command",5,1,1,"add","{\\"amount\\": 40}"]],'
        '[7,5.0,["command",5,2,1,"add","{\\"amount\\": 2}"]]]'
    )


@pytest.mark.parametrize(
    ('is_attached', 'awaits_readmission'), [(False, False), (True, False), (False, True)]
)
def test_membership_of_the_node_survives_a_restart(
    tmp_path: Path, is_attached: bool, awaits_readmission: bool
) -> None:
    hard_state = replace(HARD_STATE, is_attached=is_attached, awaits_readmission=awaits_readmission)
    assert load(write_all(tmp_path / 'node.db', [Write(1, hard_state)])).hard_state == hard_state


def test_format_of_the_file_follows_the_protocol_version_of_its_log(tmp_path: Path) -> None:
    """An earlier release must refuse the file exactly while it cannot understand the log."""
    path = write_all(tmp_path / 'node.db', LOG)
    for releases, expected in (
        ([RELEASE], RELEASE + 1),
        ([None], RELEASE + 1),
        ([1], 2),
        ([2, 1], 2),
    ):
        write_all(path, [Write(4, None, 10, [NEW], release=release) for release in releases])
        with closing(sqlite3.connect(path)) as connection:
            assert connection.execute('PRAGMA user_version').fetchone() == (expected,)


def test_exported_entries_have_their_kinds_and_fields() -> None:
    entries = [*ENTRIES[:4], NEW]
    exported = json.loads(msgspec.json.encode([schema.entry_to_json(7, it) for it in entries]))
    assert [it['kind'] for it in exported[:3]] == ['noop', 'session', 'configuration']
    assert exported[3] == {
        'index': 7,
        'term': 7,
        'time': 4.75,
        'kind': 'command',
        'session': 5,
        'sequence': 1,
        'lowest': 1,
        'action': 'add',
        'parameters': {'amount': 40},
    }
    assert exported[4]['parameters'] == 'new'  # which is not JSON


# format 1


@pytest.mark.more
def test_file_of_format_1_is_converted_at_its_first_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A kill at any moment leaves a file with the same data, in one of the two formats."""
    path = make_format_1(tmp_path / 'node.db')
    with recorded(path, monkeypatch) as recorder:
        assert load(path) == STORED
    assert rows_of(path) == [(8, 5)]
    for files in recorder.kill_points():
        killed = files.write(tmp_path / 'killed.db')
        assert load(killed) == STORED
        write_all(killed, [Write(1, None, 7, [NEW])])
        assert load(killed) == replace(STORED, entries=[*ENTRIES[:3], NEW])


def test_file_of_format_1_without_its_write_ahead_log_stays_incomplete(tmp_path: Path) -> None:
    """Converting it would write a new log, and the loss would not be noticed any more."""
    path = make_format_1(tmp_path / 'node.db', wal='needed 6099364148ee233f')
    for _ in range(2):
        with pytest.raises(StorageCorrupted, match='the write-ahead log is missing'):
            load(path)


def test_damage_in_a_file_of_format_1_is_found(tmp_path: Path) -> None:
    path = make_format_1(tmp_path / 'node.db')
    execute(path, 'UPDATE log SET term = 6 WHERE idx = 7')
    with pytest.raises(StorageCorrupted, match='log entry 7 fails its checksum'):
        load(path)


def test_converted_file_keeps_its_log_and_accepts_writes(tmp_path: Path) -> None:
    path = write_all(make_format_1(tmp_path / 'node.db'), [Write(1, None, 9, [NEW])])
    assert load(path) == replace(STORED, entries=[*ENTRIES, NEW])


def test_conversion_that_fails_leaves_the_log_in_format_1(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_out_of_memory(*_: object) -> None:
        raise MemoryError

    path = make_format_1(tmp_path / 'node.db')
    with monkeypatch.context() as patch:
        patch.setattr(schema, 'log_rows', run_out_of_memory)
        with pytest.raises(MemoryError):
            load(path)
    assert load(path) == STORED


def test_file_of_format_1_that_was_never_written_is_converted(tmp_path: Path) -> None:
    path = make_format_1(tmp_path / 'node.db')
    for table in 'node', 'log', 'snapshot', 'piece':
        execute(path, f'DELETE FROM {table}')  # noqa: S608
    assert load(write_all(path, LOG)) == model_of(LOG)


def test_entry_of_an_unknown_kind_is_refused_despite_a_valid_checksum(tmp_path: Path) -> None:
    path = make_format_1(tmp_path / 'node.db')
    execute(path, "UPDATE log SET kind = 'unknown' WHERE idx = 8")
    with closing(sqlite3.connect(path)) as connection:
        row = connection.execute(format_1.SELECT_LOG).fetchall()[-1]
    execute(path, 'UPDATE log SET checksum = ? WHERE idx = 8', (schema.checksum(row[:-1]),))
    with pytest.raises(StorageCorrupted, match='log entry 8 cannot be decoded'):
        load(path)
