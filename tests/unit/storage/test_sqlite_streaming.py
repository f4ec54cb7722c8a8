"""The data of a large snapshot stays in the file, and is read from there while it is in use."""

import os
import sqlite3
import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from zlib import crc32

import pytest
from msgspec.structs import replace

from consensual.raft.errors import StorageCorrupted, StorageFailed
from consensual.raft.records import STREAMED_SIZE, Snapshot, SnapshotData, Write
from consensual.storage.sqlite import schema, writer
from consensual.storage.sqlite.reader import Reader
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import HARD_STATE, SNAPSHOT, wal_of
from tests.unit.storage.kill_points import load

pytestmark = pytest.mark.usefixtures('unsynced')

CHUNK = SnapshotData.CHUNK_SIZE
DATA = Random(0).randbytes(STREAMED_SIZE + 7)
LARGE = replace(SNAPSHOT, data=DATA, checksum=crc32(DATA))


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """Return a file with the snapshot `LARGE`."""
    with closing(Database(tmp_path / 'node.db')) as database:
        database.load()
        database.write(Write(1, HARD_STATE, snapshot=LARGE, log_start=4))
    return tmp_path / 'node.db'


@pytest.fixture
def database(path: Path) -> Iterator[Database]:
    with closing(Database(path)) as database:
        yield database


def load_streamed(database: Database) -> Snapshot:
    snapshot = database.load(streamed=True).snapshot
    assert isinstance(snapshot.data, SnapshotData)
    return snapshot


def test_data_is_loaded_as_bytes_unless_the_caller_asks_for_streaming(path: Path) -> None:
    assert load(path).snapshot == LARGE


def test_data_stays_readable_after_a_later_snapshot_has_replaced_it(database: Database) -> None:
    """A leader may still be sending it to a follower."""
    snapshot = load_streamed(database)
    database.write(Write(2, snapshot=replace(SNAPSHOT, index=9), log_start=10))
    assert replace(snapshot, data=bytes(snapshot.data)) == LARGE


def test_written_data_no_longer_needs_its_source(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writer, 'BULK_CHUNKS', 2)  # so that it takes several transactions
    chunks = [DATA[start : start + CHUNK] for start in range(0, len(DATA), CHUNK)]
    data = SnapshotData(len(DATA), chunks.__getitem__)
    with closing(Database(tmp_path / 'node.db')) as database:
        database.load()
        database.write(Write(1, HARD_STATE, snapshot=replace(LARGE, data=data), log_start=4))
        chunks.clear()
        assert bytes(data) == DATA
    assert load(tmp_path / 'node.db').snapshot == LARGE


def test_data_from_the_same_file_is_written_again_without_being_read(
    database: Database, path: Path
) -> None:
    """A read would wait for the lock that the writer thread holds during the write."""
    snapshot = load_streamed(database)
    snapshot.data.read_chunk = lambda _: pytest.fail('the data was read')
    database.write(Write(2, snapshot=snapshot))
    database.close()
    assert load(path).snapshot == LARGE


def test_read_from_a_closed_file_is_a_failure_and_not_damage(database: Database) -> None:
    snapshot = load_streamed(database)
    database.close()
    with pytest.raises(StorageFailed, match='is not open'):
        bytes(snapshot.data)


def test_chunk_that_is_lost_after_the_load_is_reported_as_damage(path: Path) -> None:
    """The next chunk must not take its place."""
    with closing(sqlite3.connect(path)) as connection:
        snapshot = Reader(connection, path).snapshot(4, streamed=True)
        connection.execute('DELETE FROM piece WHERE id = 2')
        with pytest.raises(StorageCorrupted, match='piece 2 of the snapshot is missing'):
            bytes(snapshot.data)


def test_forked_process_cannot_read_the_data(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It could wait for ever for a lock that a thread of its parent held."""
    snapshot = load_streamed(database)
    child = os.getpid() + 1
    with monkeypatch.context() as patch:
        patch.setattr(os, 'getpid', lambda: child)
        with pytest.raises(StorageFailed, match='fork'):
            bytes(snapshot.data)


def test_write_ahead_log_does_not_grow_with_the_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk would need room for another copy of the data."""
    monkeypatch.setattr(writer, 'BULK_CHUNKS', 1)
    monkeypatch.setattr(writer, 'CHECKPOINT_FRAMES', 10)
    monkeypatch.setattr(writer, 'preallocate_wal', lambda _: None)
    data = SnapshotData(len(DATA), lambda number: DATA[number * CHUNK : (number + 1) * CHUNK])
    with closing(Database(tmp_path / 'node.db')) as database:
        database.load()
        database.write(Write(1, HARD_STATE, snapshot=replace(LARGE, data=data), log_start=4))
        assert wal_of(tmp_path / 'node.db').stat().st_size < len(DATA) / 2


def test_load_never_holds_all_of_the_data_in_memory(database: Database) -> None:
    tracemalloc.start()
    try:
        load_streamed(database)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < len(DATA)


def test_damaged_chunk_blocks_neither_checkpoints_nor_the_next_owner(
    database: Database, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The caller may keep the error, and with it the query that found the damage."""
    snapshot = load_streamed(database)
    with monkeypatch.context() as patch:  # as if the disk returned other bytes
        patch.setattr(schema, 'has_valid_checksum', lambda _: False)
        with pytest.raises(StorageCorrupted) as raised:
            bytes(snapshot.data)
    monkeypatch.setattr(writer, 'CHECKPOINT_FRAMES', 1)
    database.write(Write(2, snapshot=SNAPSHOT))
    database.checkpoint_if_due()
    assert database.failure is None, raised.value
    database.close()
    assert load(path).snapshot == SNAPSHOT
