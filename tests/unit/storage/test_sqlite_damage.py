"""`SQLiteStorage` refuses damaged records, gaps, other formats and other files."""

import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from consensual.raft import RELEASE, Write
from consensual.raft.errors import StorageCorrupted, StorageError, StorageFailed
from consensual.storage.sqlite import reader, writer
from consensual.storage.sqlite import schema as records
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import (
    FRAME,
    SNAPSHOT,
    STORED,
    append,
    command,
    commands_in,
    copy_of,
    count_commands,
    execute,
    files_beside,
    load,
    loaded,
    make,
    wal_of,
    written_in,
)
from tests.unit.storage.kill_points import recorded
from tests.unit.storage.killed_files import killed_after

pytestmark = pytest.mark.asyncio

TABLES = {
    'meta': 'meta',
    'node': 'the hard state',
    'log': 'log entry 7',
    'snapshot': 'the snapshot',
    'piece': 'the snapshot',
}
"""For each table, how an error names the record that the tests change."""

WHERE = {'meta': "name = 'format'", 'node': '1', 'log': 'last = 7', 'snapshot': '1', 'piece': '1'}
"""For each table, the SQL condition that selects this record."""


COLUMNS = {
    'meta': 'name value checksum',
    'node': 'incarnation cluster_id is_attached current_term voted_for voted_incarnation '
    'node_id first_index checksum',
    'log': 'entries checksum',
    'snapshot': 'idx term time configuration_index configuration_term configuration size '
    'first_piece pieces checksum',
    'piece': 'data checksum',
}
"""The columns of each table, without its primary key."""

CHANGES = {
    'another value': "CASE typeof({0}) WHEN 'text' THEN {0} || ' ' WHEN 'blob' THEN x'00' "
    'ELSE {0} + 1 END',
    'another type': "CASE typeof({0}) WHEN 'blob' THEN 'text' ELSE CAST({0} AS BLOB) END",
    'invalid text': "CAST(x'ff' AS TEXT)",
}
"""Ways to change a column, in SQL."""


def flipped(content: bytes, offset: int) -> bytes:
    """Return the content with one bit changed."""
    return content[:offset] + bytes([content[offset] ^ 4]) + content[offset + 1 :]


async def check_corrupted(path: Path, *names: str) -> None:
    """Check that `load` fails, with an error that contains the file name and these texts."""
    for _ in range(2):  # a failed load must not change the file
        with pytest.raises(StorageCorrupted) as raised:
            await load(path)
        for name in (path.name, *names):
            assert name in str(raised.value)


async def test_these_tests_change_every_column(tmp_path: Path) -> None:
    path = await make(tmp_path / 'node.db')
    with closing(sqlite3.connect(path)) as connection:
        tables = connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'")
        assert {name for (name,) in tables} == {*TABLES}
        for table, columns in COLUMNS.items():
            cursor = connection.execute(f'SELECT * FROM {table}')  # noqa: S608
            names = {column[0] for column in cursor.description}
            assert names - {'id'} == {*columns.split()} | ({'last'} & names)


@pytest.mark.parametrize(
    ('table', 'column'),
    [(table, column) for table, columns in COLUMNS.items() for column in columns.split()],
)
async def test_change_of_any_column_is_found(tmp_path: Path, table: str, column: str) -> None:
    """A damaged record prevents the node from starting, and the error names it."""
    sound = await make(tmp_path / 'node.db')
    for change in CHANGES.values():
        path, value = copy_of(sound, 'changed.db'), change.format(column)
        assert execute(path, f'UPDATE {table} SET {column} = {value} WHERE {WHERE[table]}')  # noqa: S608
        await check_corrupted(path, TABLES[table])


@pytest.mark.parametrize(
    ('sql', 'named'),
    [
        ('DELETE FROM log WHERE last = 6', 'log entry 6 is missing: entry 7 follows 5'),
        ('DELETE FROM log WHERE last = 5', 'log entry 4 is missing'),
        ('DELETE FROM node', 'the hard state (table node) is missing'),
        ('DELETE FROM meta', "meta 'format'"),
        ("DELETE FROM meta WHERE name = 'format'", "meta 'format'"),
        ('DELETE FROM piece', 'the snapshot is incomplete: it has 0 of 17 bytes'),
        ('UPDATE piece SET id = 2', 'the snapshot is incomplete'),
        ('DROP TABLE piece', 'the snapshot cannot be read (no such table'),
        ('DELETE FROM snapshot', 'the snapshot is missing, but the log begins with entry 4'),
        ('DROP TABLE snapshot', 'the snapshot cannot be read (no such table'),
        ('DROP TABLE log', 'log entry 4 cannot be read (no such table'),
        ('ALTER TABLE node RENAME COLUMN voted_for TO vote', 'the hard state'),
        ('UPDATE log SET last = 108 WHERE last = 8', 'log entries 8 to 108 fails its checksum'),
        ('PRAGMA user_version = 0', 'the header'),
    ],
)
async def test_missing_or_misplaced_record_is_found(tmp_path: Path, sql: str, named: str) -> None:
    """For example, the log has a gap, or the vote is missing."""
    path = await make(tmp_path / 'node.db')
    execute(path, sql)
    await check_corrupted(path, named)


async def test_page_that_hides_the_last_row_of_the_log_is_found(tmp_path: Path) -> None:
    """The other rows are valid, and look like a complete log."""
    path = await make(tmp_path / 'node.db')
    with closing(sqlite3.connect(path)) as connection:
        (page,) = connection.execute(
            "SELECT rootpage FROM sqlite_master WHERE name = 'log'"
        ).fetchone()
    content = bytearray(path.read_bytes())
    content[(page - 1) * 4096 + 4] -= 1  # the number of rows in the page
    path.write_bytes(content)
    await check_corrupted(path, 'is malformed')


async def test_second_hard_state_is_found(tmp_path: Path) -> None:
    """Nothing shows which of the two has the latest vote."""
    path = await make(tmp_path / 'node.db')
    row = records.node_row(replace(STORED.hard_state, current_term=8), 4)
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute('PRAGMA ignore_check_constraints = ON')
        connection.execute('INSERT INTO node VALUES (2, ?, ?, ?, ?, ?, ?, ?, ?, ?)', row)
    await check_corrupted(path, 'exists twice')


async def test_schema_that_is_not_valid_text_is_found(tmp_path: Path) -> None:
    path = await make(tmp_path / 'node.db')
    path.write_bytes(path.read_bytes().replace(b'CREATE TABLE log', b'CREATE \xffABLE log'))
    await check_corrupted(path)


@pytest.mark.parametrize('is_damage', [False, True])
async def test_log_that_cannot_be_read_does_not_count_as_empty(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_damage: bool
) -> None:
    """An I/O error is not damage, which would lead the operator to discard the file."""

    class Unreadable(sqlite3.Connection):
        def execute(self, sql: str, *parameters: Any) -> sqlite3.Cursor:
            if sql != records.SELECT_LOG:
                return super().execute(sql, *parameters)
            if is_damage:  # SQLite's message quotes a damaged schema
                raise UnicodeDecodeError('utf-8', b'\xff', 0, 1, 'invalid start byte')
            error = sqlite3.OperationalError('disk I/O error')
            error.sqlite_errorcode = sqlite3.SQLITE_IOERR_READ
            raise error

    path = await make(tmp_path / 'node.db')
    monkeypatch.setattr(sqlite3, 'connect', partial(sqlite3.connect, factory=Unreadable))
    with pytest.raises(StorageCorrupted if is_damage else StorageFailed):
        await load(path)


async def test_snapshot_that_cannot_be_decoded_is_found(tmp_path: Path) -> None:
    path = await make(tmp_path / 'node.db')
    columns = [*records.snapshot_row(SNAPSHOT, range(1, 2))[:-1]]
    columns[5] = 'no configuration'
    execute(path, records.REPLACE_SNAPSHOT, (*columns, records.checksum(tuple(columns))))
    await check_corrupted(path, 'the snapshot cannot be decoded')


async def test_gap_between_snapshot_and_log_is_found(tmp_path: Path) -> None:
    """All records are valid, but an entry between the snapshot and the log is missing."""
    path = await make(tmp_path / 'node.db')
    older = records.snapshot_row(replace(SNAPSHOT, index=2), range(1, 2))
    execute(path, records.REPLACE_SNAPSHOT, older)
    await check_corrupted(path, 'the snapshot ends with entry 2, but the log begins with 4')


@pytest.mark.more
async def test_flipped_bit_is_found_or_changes_nothing(tmp_path: Path) -> None:
    """For any bit of the file, `load` fails or returns exactly the data that were written."""
    path = await make(tmp_path / 'node.db')
    content = path.read_bytes()
    random, found = Random(0), 0
    # The file header, random places, and texts that the tests know.
    offsets = [*range(100), *(random.randrange(len(content)) for _ in range(150))]
    offsets += [content.rindex(text) + 2 for text in (b'amount', b'the state', b'opener')]
    for offset in offsets:
        copy = tmp_path / 'copy.db'
        copy.write_bytes(flipped(content, offset))
        try:
            stored = await load(copy)
        except StorageError as error:
            assert copy.name in str(error)  # noqa: PT017 - it may also be loaded
            found += 1
        else:
            assert stored == STORED, f'a bit of the byte at {offset} was flipped'
        for name in files_beside(copy):
            (tmp_path / name).unlink()
    assert found > 20


async def write_and_kill(path: Path, number: int) -> Path:
    """Write commands 1 to `number`; return a copy of the files as a kill would leave them."""
    async with loaded(path) as (storage, _):
        for each in range(1, number + 1):
            await storage.write(append(each))
        return copy_of(path, 'killed.db')


@pytest.mark.more
async def test_damaged_frame_in_the_write_ahead_log_is_found(tmp_path: Path) -> None:
    """SQLite would ignore the damaged frame and all later ones, which contain acknowledged entries.

    Only a damaged last frame is accepted, because an incomplete write looks the same.
    """
    killed = await write_and_kill(tmp_path / 'node.db', 10)
    log = wal_of(killed)
    content = log.read_bytes()
    frames = (written_in(content) - 32) // FRAME
    assert (await load(copy_of(killed, 'sound.db'))) is not None
    # The header has 32 bytes. Damage the first and the sixth frame, in several places.
    for offset in (32 + FRAME * frame + at for frame in (0, 5) for at in (2, 18, 999)):
        log.write_bytes(flipped(content, offset))
        frame = f'frame {(offset - 32) // FRAME + 1}'
        for _ in range(2):
            with pytest.raises(
                StorageCorrupted, match=f'killed.db-wal: {frame} fails its checksum'
            ):
                await load(killed)
    log.write_bytes(flipped(content, 32 + FRAME * (frames - 1) + 999))
    assert await commands_in(killed) == 9, 'only the last entry is lost'


@pytest.mark.more
async def test_damaged_header_of_the_write_ahead_log_is_restored_from_the_first_frame(
    tmp_path: Path,
) -> None:
    """If the first frame is damaged, too, the header cannot be restored, and the file is refused.

    SQLite would take the log for an empty one, and delete it.
    """
    killed = await write_and_kill(tmp_path / 'node.db', 10)
    log, content = wal_of(killed), wal_of(killed).read_bytes()
    for offset in range(0, 32, 5):
        damaged = flipped(content, offset)
        log.write_bytes(damaged)
        assert await commands_in(copy_of(killed, 'copy.db')) == 10
        log.write_bytes(flipped(damaged, 32 + (2, 9, 18, 999)[offset % 4]))
        before = log.read_bytes()
        for _ in range(2):
            with pytest.raises(StorageCorrupted, match=r'db-wal: the header fails its checksum'):
                await load(killed)
        assert log.read_bytes() == before


@pytest.mark.more
async def test_damaged_frame_in_a_preallocated_write_ahead_log_is_found(tmp_path: Path) -> None:
    """The log is preallocated with zeros. They count as its end, not as damaged frames."""
    killed = await write_and_kill(tmp_path / 'node.db', 200)
    log = wal_of(killed)
    content = log.read_bytes()
    written = len(content.rstrip(b'\0'))
    assert written < len(content) // 2
    assert await commands_in(copy_of(killed, 'sound.db')) == 200
    log.write_bytes(flipped(content, 32 + FRAME * 5 + 999))
    with pytest.raises(StorageCorrupted, match='frame 6 fails its checksum'):
        await load(killed)
    log.write_bytes(flipped(content, written - FRAME // 2))
    assert await commands_in(killed) == 199, 'only the last entry is lost'


@pytest.mark.more
async def test_torn_last_write_is_discarded(tmp_path: Path) -> None:
    """A write that is incomplete after a power cut was never acknowledged."""
    path, killed = tmp_path / 'node.db', tmp_path / 'killed.db'
    async with loaded(path) as (storage, _):
        await storage.write(append(1))
        before = written_in(wal_of(path).read_bytes())
        await storage.write(Write(2, None, 2, [command(number) for number in range(2, 700)]))
        whole = copy_of(path, 'whole.db')
    content = wal_of(whole).read_bytes()
    content = content[: written_in(content)]
    assert len(content) > before + 5 * FRAME
    last = len(content.rstrip(b'\0')) - 1  # the last byte whose loss changes the log
    for end in (before + 10, before + FRAME, before + 2 * FRAME + 7, last):
        for tail in (b'', bytes(len(content) - end)):
            killed.write_bytes(whole.read_bytes())
            wal_of(killed).write_bytes(content[:end] + tail)
            assert await commands_in(killed) == 1


@pytest.mark.usefixtures('unsynced')
@pytest.mark.parametrize(('later_writes', 'offset'), [(1, 999), (2, 9)], ids=['page', 'salt'])
async def test_damage_shortly_before_the_end_of_the_write_ahead_log_is_found(
    tmp_path: Path, later_writes: int, offset: int
) -> None:
    """No checksum covers the salts of a frame, but SQLite ends the log at a wrong one."""
    killed = killed_after(tmp_path / 'node.db', 5)
    content = wal_of(killed).read_bytes()
    frame = written_in(content) - (1 + later_writes) * FRAME
    wal_of(killed).write_bytes(flipped(content, frame + offset))
    await check_corrupted(killed, 'later writes follow it')


async def test_frame_that_was_read_while_it_was_written_is_not_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The previous node ends between the first check of its log and the second."""
    killed = killed_after(tmp_path / 'node.db', 3)
    monkeypatch.setattr(reader, 'damaged_frame', Mock(side_effect=[2, None]))
    assert await commands_in(killed) == 3


async def test_old_commit_frame_within_a_torn_write_is_not_damage(tmp_path: Path) -> None:
    """Only the second frame of the write has replaced one from before the last checkpoint."""
    killed = killed_after(tmp_path / 'node.db', 1)
    content = bytearray(wal_of(killed).read_bytes())
    last = written_in(content) - FRAME
    content[last - FRAME : last] = flipped(content[last : last + FRAME], 9)  # with another salt
    wal_of(killed).write_bytes(content)
    assert await load(killed) is None


async def test_frames_of_an_earlier_torn_write_are_not_reported_as_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After two power cuts, valid frames of the first write can follow the torn second write."""
    monkeypatch.setattr(writer, 'CHECKPOINT_FRAMES', 1)
    path = tmp_path / 'node.db'
    with closing(Database(path)) as database:
        database.load()
        database.write(append(1))
        # SQLite marks the frames of a log with random bytes, the "salts". Only after a checkpoint,
        # the next process uses the same ones.
        database.checkpoint_if_due()
        database.write(Write(2, None, 2, [command(number) for number in range(2, 500)]))
        first = copy_of(path, 'first.db')
    wal_of(first).write_bytes(flipped(wal_of(first).read_bytes(), 32 + FRAME + 999))
    with closing(Database(first)) as database:
        stored = database.load()
        assert count_commands(stored) == 1
        before = wal_of(first).read_bytes()
        database.write(append(2))
        second = copy_of(first, 'second.db')
    content = wal_of(second).read_bytes()
    last = max(at for at, byte in enumerate(content) if before[at : at + 1] != bytes([byte]))
    wal_of(second).write_bytes(flipped(content, last))
    assert await commands_in(second) == 1


@pytest.mark.more
async def test_second_torn_write_at_the_same_place_is_not_reported_as_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next start writes where the torn write began.

    A power cut may interrupt that write, too.
    """
    path, killed = tmp_path / 'node.db', tmp_path / 'killed.db'
    async with loaded(path) as (storage, _):
        await storage.write(append(1))
        before = written_in(wal_of(path).read_bytes())
        await storage.write(Write(2, None, 2, [command(number) for number in range(2, 500)]))
        copy_of(path, 'killed.db')
    wal_of(killed).write_bytes(flipped(wal_of(killed).read_bytes(), before + 999))
    with recorded(killed, monkeypatch) as recorder:
        await load(killed)
    for files in recorder.kill_points():
        assert await commands_in(files.write(tmp_path / 'copy.db')) == 1


async def test_other_files_and_newer_formats_are_refused_and_left_as_they_are(
    tmp_path: Path,
) -> None:
    """The error says what the file is, or which formats are supported and what to do."""
    notes, other, newer = tmp_path / 'notes.txt', tmp_path / 'other.db', tmp_path / 'node.db'
    notes.write_text('buy milk\n' * 1000)
    execute(other, 'CREATE TABLE log (idx INTEGER PRIMARY KEY)')
    execute(await make(newer), 'PRAGMA user_version = 99')
    for path, error, text in (
        (notes, StorageCorrupted, r'notes\.txt is not an SQLite file'),
        (other, StorageFailed, r'other\.db is an SQLite file of another application'),
        (newer, StorageFailed, rf'node\.db has format 99.*up to {RELEASE + 1}: use the version'),
    ):
        content = path.read_bytes()
        with pytest.raises(error, match=text):
            await load(path)
        assert (path.read_bytes(), files_beside(path)) == (content, [path.name])


async def test_error_says_why_a_path_cannot_be_a_file(tmp_path: Path) -> None:
    with pytest.raises(StorageFailed, match='it is a directory; give the path of a file in it'):
        await load(tmp_path)
    with pytest.raises(StorageFailed, match=r'nowhere does not exist; create it first'):
        await load(tmp_path / 'nowhere' / 'node.db')


async def test_only_a_regular_file_is_opened_for_reading(tmp_path: Path) -> None:
    """Opening a pipe would block for ever."""
    with pytest.raises(StorageFailed, match='there is no file'):
        reader.open_read_only(tmp_path)


async def test_empty_file_is_a_new_storage(tmp_path: Path) -> None:
    """A crash can leave an empty file just after it was created. `mktemp` also creates one."""
    path = tmp_path / 'node.db'
    path.touch()
    assert await load(path) is None
    assert await load(await make(path)) == STORED


async def test_repaired_file_can_be_loaded_after_a_failed_load(tmp_path: Path) -> None:
    """A failed `load` leaves no file open or locked."""
    path = await make(tmp_path / 'node.db')
    content = path.read_bytes()
    execute(path, "UPDATE log SET entries = x'00' WHERE last = 7")
    await check_corrupted(path, 'log entry 7')
    path.write_bytes(content)
    assert await load(path) == STORED


async def test_failed_load_does_not_remove_the_files_of_a_later_reader(tmp_path: Path) -> None:
    path = await make(tmp_path / 'node.db')
    execute(path, 'DELETE FROM node')
    with closing(Database(path)) as database:
        with pytest.raises(StorageCorrupted):
            database.load()
        shared_memory = path.with_name('node.db-shm')
        shared_memory.touch()
    assert shared_memory.exists()


@pytest.mark.parametrize('sql', ['PRAGMA user_version = 0', 'PRAGMA user_version = 99'])
async def test_file_that_is_refused_for_reading_is_not_kept_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sql: str
) -> None:
    """The traceback would keep the connection, whose lock stops a node from starting."""
    path, connections = tmp_path / 'node.db', []
    execute(path, sql)

    def connect(*arguments: Any, **options: Any) -> sqlite3.Connection:
        connections.append(sqlite3.Connection(*arguments, **options))
        return connections[-1]

    monkeypatch.setattr(sqlite3, 'connect', connect)
    with pytest.raises(StorageFailed):
        reader.open_read_only(path)
    (connection,) = connections
    with pytest.raises(sqlite3.ProgrammingError, match='closed'):
        connection.execute('SELECT 1')
