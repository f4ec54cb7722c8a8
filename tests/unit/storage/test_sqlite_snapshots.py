"""Snapshots in `SQLiteStorage`: stored in pieces, and staged before the write that uses them.

`stage` stores the data of a snapshot in advance, so that the `write` of the snapshot is short.
"""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path
from random import Random
from zlib import crc32

import pytest
from msgspec.structs import replace

from consensual.raft import Entry, Write
from consensual.raft.core.effects import Snapshot
from consensual.raft.core.log import Command
from consensual.raft.errors import StorageFailed
from consensual.raft.records import Address, Founding
from consensual.storage import SQLiteStorage
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import (
    ALICE,
    HARD_STATE,
    RECONFIGURATION,
    SNAPSHOT,
    append,
    command,
    copy_of,
    load,
    loaded,
    wal_of,
    written_in,
)

pytestmark = pytest.mark.asyncio

PIECE = 1 << 18
"""Bytes of a snapshot in each row of the table `piece`."""

DATA = Random(0).randbytes(5 * PIECE + 7)  # 6 pieces
OTHER = Random(1).randbytes(3 * PIECE)  # 3 pieces


def snapshot_of(data: bytes, *, index: int = 1) -> Snapshot:
    return replace(SNAPSHOT, index=index, data=data, checksum=crc32(data))


async def snapshot_in(path: Path) -> Snapshot:
    stored = await load(path)
    assert stored is not None
    assert stored.snapshot is not None
    return stored.snapshot


def pieces_in(path: Path) -> int:
    """Return the number of rows with snapshot data, including those of earlier snapshots."""
    with closing(sqlite3.connect(path)) as connection:
        number: int = connection.execute('SELECT count(*) FROM piece').fetchone()[0]
    return number


@pytest.mark.parametrize('size', [0, 1, PIECE - 1, PIECE, PIECE + 1, len(DATA)])
@pytest.mark.parametrize('is_staged', [True, False])
async def test_snapshot_is_loaded_as_it_was_written(
    tmp_path: Path, size: int, is_staged: bool
) -> None:
    path, data = tmp_path / 'node.db', DATA[:size]
    async with loaded(path) as (storage, _):
        await storage.write(append(1))
        if is_staged:
            await storage.stage(data)
        await storage.write(Write(2, snapshot=snapshot_of(data)))
    assert await snapshot_in(path) == snapshot_of(data)
    assert pieces_in(path) == -(-size // PIECE)  # rounded up


async def test_entries_are_written_while_a_snapshot_is_staged(tmp_path: Path) -> None:
    """So a large snapshot does not delay the log, nor the cluster."""
    path, written = tmp_path / 'node.db', 0
    async with loaded(path) as (storage, _):
        staging = asyncio.ensure_future(storage.stage(DATA))
        while not staging.done():
            written += 1
            await storage.write(append(written))
        assert written >= len(DATA) // PIECE - 1
        await storage.write(Write(0, snapshot=snapshot_of(DATA)))
    assert await snapshot_in(path) == snapshot_of(DATA)


async def test_write_of_a_staged_snapshot_is_small(tmp_path: Path) -> None:
    """It adds a few pages to the write-ahead log, whatever the size of the snapshot."""
    path, sizes = tmp_path / 'node.db', []
    for is_staged in (False, True):
        file = path.with_name(f'{is_staged}.db')
        async with loaded(file) as (storage, _):
            await storage.write(append(1))
            if is_staged:
                await storage.stage(OTHER)
            before = written_in(wal_of(copy_of(file, 'before.db')).read_bytes())
            await storage.write(Write(2, snapshot=snapshot_of(OTHER)))
            after = written_in(wal_of(copy_of(file, 'after.db')).read_bytes())
        sizes.append(after - before)
    assert sizes[0] > len(OTHER)
    assert sizes[1] < 10 * 4096


@pytest.mark.more
async def test_staged_data_replace_the_snapshot_only_with_the_next_write(tmp_path: Path) -> None:
    """After a crash before this write, the earlier snapshot is loaded."""
    path = tmp_path / 'node.db'
    async with loaded(path) as (storage, _):
        await storage.write(append(1))
        await storage.write(Write(2, snapshot=snapshot_of(OTHER)))
        await storage.stage(DATA)
        killed = copy_of(path, 'killed.db')
    for file in (killed, path):
        assert await snapshot_in(file) == snapshot_of(OTHER)
        async with loaded(file) as (storage, _):
            await storage.stage(DATA)
            await storage.write(Write(3, snapshot=snapshot_of(DATA)))
        # 6 of the new snapshot, and 3 of the earlier one, which the next snapshot deletes
        assert pieces_in(file) == 6 + 3, 'staged data that were not used must be deleted'
        assert await snapshot_in(file) == snapshot_of(DATA)


@pytest.mark.more
async def test_later_snapshots_delete_the_data_of_earlier_ones(tmp_path: Path) -> None:
    """Each staged piece deletes at most two old ones, so that no write takes long.

    A snapshot that was not staged deletes all of them at once.
    """
    path = tmp_path / 'node.db'
    async with loaded(path) as (storage, _):
        await storage.write(append(1))
        for number in range(5):
            data = Random(number).randbytes(len(DATA))
            await storage.stage(data)
            await storage.write(Write(2, snapshot=snapshot_of(data)))
    assert pieces_in(path) == 2 * 6
    assert await snapshot_in(path) == snapshot_of(data)
    async with loaded(path) as (storage, _):
        await storage.write(Write(3, snapshot=snapshot_of(b'small')))
    assert pieces_in(path) == 1


@pytest.mark.more
async def test_snapshot_may_differ_from_the_staged_data(tmp_path: Path) -> None:
    """For example, the leader's snapshot may arrive while the node stages its own.

    The second case writes equal data in another object, which counts as different data.
    """
    path = tmp_path / 'node.db'
    for data in (OTHER, bytes(bytearray(DATA))):
        async with loaded(path) as (storage, _):
            await storage.write(append(1))
            await storage.stage(DATA)
            await storage.write(Write(2, snapshot=snapshot_of(data)))
        assert await snapshot_in(path) == snapshot_of(data)


async def test_write_completes_a_cancelled_staging(tmp_path: Path) -> None:
    """The write adds the missing pieces."""
    path = tmp_path / 'node.db'
    async with loaded(path) as (storage, _):
        await storage.write(append(1))
        staging = asyncio.ensure_future(storage.stage(DATA))
        await asyncio.sleep(0)
        staging.cancel()
        await storage.write(append(2))
        await storage.write(Write(3, snapshot=snapshot_of(DATA, index=2), log_start=3))
    stored = await load(path)
    assert stored is not None
    assert (stored.snapshot, stored.first_index) == (snapshot_of(DATA, index=2), 3)


async def test_reset_deletes_the_snapshot(tmp_path: Path) -> None:
    path = tmp_path / 'node.db'
    async with loaded(path) as (storage, _):
        await storage.write(append(1))
        await storage.stage(DATA)
        await storage.write(Write(2, snapshot=snapshot_of(DATA)))
        await storage.write(Write(3, HARD_STATE, 1, [command(1)]))
    stored = await load(path)
    assert stored is not None
    assert stored.snapshot is None
    assert pieces_in(path) == 0


@pytest.mark.usefixtures('unsynced')
@pytest.mark.parametrize('is_staged', [True, False])
async def test_snapshot_never_gets_data_that_was_staged_for_another(
    tmp_path: Path, is_staged: bool
) -> None:
    with closing(Database(tmp_path / 'node.db')) as database:
        database.load()
        database.write(append(1))
        assert database.stage_chunk(b'abandoned')
        data = OTHER
        if is_staged:
            assert [database.stage_chunk(data) for _ in range(3)] == [False, False, True]
        database.write(Write(2, snapshot=snapshot_of(data)))
    assert await snapshot_in(tmp_path / 'node.db') == snapshot_of(data)


@pytest.mark.usefixtures('unsynced')
@pytest.mark.parametrize(
    'between',
    [Write(3, HARD_STATE, 1, [command(1)]), Write(3, snapshot=snapshot_of(b'other'))],
    ids=['reset', 'snapshot'],
)
async def test_staged_data_is_stored_again_if_a_write_has_deleted_it(
    tmp_path: Path, between: Write
) -> None:
    snapshot = snapshot_of(b'staged')
    with closing(Database(tmp_path / 'node.db')) as database:
        database.load()
        database.write(replace(append(1), snapshot=snapshot_of(b'first')))
        assert database.stage_chunk(snapshot.data)
        database.write(between)
        database.write(Write(4, snapshot=snapshot))
    assert await snapshot_in(tmp_path / 'node.db') == snapshot


@pytest.mark.usefixtures('unsynced')
async def test_staging_frees_the_space_of_earlier_snapshots(tmp_path: Path) -> None:
    """Otherwise the file would grow with each snapshot, until the disk is full."""
    with closing(Database(tmp_path / 'node.db')) as database:
        database.load()
        database.write(append(1))
        for _ in range(3):
            for _ in range(3):
                database.stage_chunk(OTHER)
            database.write(Write(2, snapshot=snapshot_of(OTHER)))
    assert pieces_in(tmp_path / 'node.db') <= 2 * 3


@pytest.mark.usefixtures('unsynced')
async def test_reset_after_a_restart_deletes_the_snapshot(tmp_path: Path) -> None:
    for write in replace(append(1), snapshot=snapshot_of(b'old')), Write(2, HARD_STATE, 1, []):
        with closing(Database(tmp_path / 'node.db')) as database:
            database.load()
            database.write(write)
    assert (await load(tmp_path / 'node.db')).snapshot is None


@pytest.mark.usefixtures('unsynced')
async def test_snapshot_keeps_the_mark_of_an_unfinished_bootstrap(tmp_path: Path) -> None:
    founding = Founding((Address(ALICE.id, ALICE.url),), is_founded=True)
    snapshot = replace(SNAPSHOT, configuration=replace(RECONFIGURATION, founding=founding))
    async with loaded(tmp_path / 'node.db') as (storage, _):
        await storage.write(Write(1, HARD_STATE, snapshot=snapshot, log_start=4))
    assert await snapshot_in(tmp_path / 'node.db') == snapshot


async def test_staging_in_a_closed_storage_is_refused(tmp_path: Path) -> None:
    with pytest.raises(StorageFailed, match=r'call load\(\) before stage'):
        await SQLiteStorage(tmp_path / 'node.db').stage(DATA)


async def test_large_writes_do_not_outrun_a_snapshot_that_is_staged(tmp_path: Path) -> None:
    """The log is in memory until the snapshot is complete."""
    async with loaded(tmp_path / 'node.db') as (storage, _):
        await storage.write(append(1))
        staging, writes = asyncio.create_task(storage.stage(bytes(40 * PIECE))), 0
        while not staging.done() and writes < 40:
            writes += 1
            entry = Entry(1, 1.0, Command(1, writes, 1, 'act', 'x' * 2 * PIECE))
            await storage.write(Write(writes + 1, None, writes + 1, [entry]))
        await staging
    assert writes < 20  # which are as large as the snapshot
