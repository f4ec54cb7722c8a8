"""Example data for tests of `SQLiteStorage`, and functions to read, write and copy its files."""

import sqlite3
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any
from zlib import crc32

from consensual.raft import Entry, HardState, Stored, Write
from consensual.raft.core.configuration import Configuration, Member
from consensual.raft.core.effects import Snapshot
from consensual.raft.core.log import Command, NoOp, OpenSession, Reconfiguration
from consensual.storage import SQLiteStorage
from consensual.storage.sqlite.files import wal_of
from consensual.storage.sqlite.schema import meta_row
from tests.support.files import names_in

ALICE = Member('alice:1', 'http://alice:1', 'incarnation of alice')
HARD_STATE = HardState(
    incarnation='incarnation',  # the random id of the node's data
    cluster_id='cluster',
    is_attached=True,
    current_term=7,
    voted_for=ALICE.id,
    voted_incarnation=ALICE.incarnation,
    node_id='bob:1',
)
RECONFIGURATION = Reconfiguration(Configuration((ALICE,)), request='request')
SNAPSHOT = Snapshot(
    index=3,
    term=5,
    time=0.5,
    configuration_index=2,
    configuration_term=5,
    configuration=RECONFIGURATION,
    data=b'the state machine',
    checksum=crc32(b'the state machine'),
)

ENTRIES = [
    Entry(5, 1.25, NoOp()),
    Entry(6, 2.5, OpenSession('opener')),
    Entry(6, 3.0, RECONFIGURATION),
    Entry(7, 4.75, Command(5, 1, 1, 'add', '{"amount": 40}')),  # session 5, command 1
    Entry(7, 5.0, Command(5, 2, 1, 'add', '{"amount": 2}')),  # session 5, command 2
]
"""Entries 4 to 8 of a log, each with its term and time."""

STORED = Stored(HARD_STATE, ENTRIES, SNAPSHOT, first_index=4)
"""The data that `make` writes: a snapshot up to index 3, and entries 4 to 8."""

RECORDS = 3 + 1 + 2 + 4
"""Rows of these data: 3 in the table `meta`, 1 hard state, 2 of the snapshot, and 4 of the log."""

FRAME = 24 + 4096
"""Bytes of a frame in a write-ahead log: a header and a changed page."""


def command(number: int) -> Entry:
    """Return an entry whose command contains this number."""
    return Entry(1, float(number), Command(1, number, 1, 'act', f'{number}'))


def append(number: int, *, index: int | None = None) -> Write:
    """Return the write of a command. The first one also contains a hard state.

    index: the index of its entry; by default, the number of the command.
    """
    hard_state = HARD_STATE if number == 1 else None
    return Write(number, hard_state, number if index is None else index, [command(number)])


@asynccontextmanager
async def loaded(path: Path) -> AsyncIterator[tuple[SQLiteStorage, Stored | None]]:
    """Open a storage; yield it and the data that it contained."""
    storage = SQLiteStorage(path)
    stored = await storage.load()
    try:
        yield storage, stored
    finally:
        await close(storage)


async def close(storage: SQLiteStorage) -> None:
    """Close a storage, and wait until it is closed."""
    closing = storage.close()
    if closing is not None:
        await closing


async def load(path: Path) -> Stored | None:
    """Return the data of a storage."""
    async with loaded(path) as (_, stored):
        return stored


def count_commands(stored: Stored | None) -> int:
    """Return the number of entries. They must be the commands from 1 on; see `command`."""
    entries = [] if stored is None else [*stored.entries]
    assert entries == [command(1 + number) for number in range(len(entries))]
    return len(entries)


async def commands_in(path: Path) -> int:
    """Return the number of entries in a storage; see `count_commands`."""
    return count_commands(await load(path))


async def make(path: Path) -> Path:
    """Write `STORED` to a storage, and return its path.

    Entries 1 to 3 are written too, and then compacted. Entries 1 to 5 share a row of the log; each
    later one has its own.
    """
    async with loaded(path) as (storage, _):
        compacted = [command(number) for number in (1, 2, 3)]
        await storage.write(Write(1, HARD_STATE, 1, [*compacted, *ENTRIES[:2]]))
        for index in (6, 7, 8):
            await storage.write(Write(index, None, index, [ENTRIES[index - 4]]))
        await storage.write(Write(9, snapshot=SNAPSHOT, log_start=4))
    return path


def make_format_1(path: Path, *, wal: str = 'included 6099364148ee233f') -> Path:
    """Create a file of format 1 with the same data, and return its path.

    wal: the value in `meta` that tells whether the file needs its write-ahead log.
    """
    name, value, checksum = meta_row('wal', wal)
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(Path(__file__).with_name('format_1.sql').read_text('utf-8'))
        connection.execute(
            'UPDATE meta SET value = ?, checksum = ? WHERE name = ?', (value, checksum, name)
        )
        connection.commit()
    return path


def execute(path: Path, sql: str, *parameters: Any) -> int:
    """Change the file as another program could. Return the number of changed rows."""
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        return connection.execute(sql, *parameters).rowcount


def copy_of(path: Path, name: str) -> Path:
    """Copy the file and its write-ahead log as they are now, as `kill -9` would leave them."""

    def read() -> dict[Path, bytes]:
        return {file: file.read_bytes() for file in (wal_of(path), path) if file.exists()}

    # Equal before and after, they belong to one moment, although a checkpoint may be in progress.
    while (files := read()) != read():
        pass
    copy = path.with_name(name)
    for file, content in files.items():
        (copy if file == path else wal_of(copy)).write_bytes(content)
    return copy


def written_in(log: bytes) -> int:
    """Return the offset at which the valid frames of a write-ahead log end.

    Older frames, which have other salts, may follow them.
    """
    salts, end = log[16:24], 32  # the header has 32 bytes; each frame repeats its salts
    while log[end + 8 : end + 16] == salts:
        end += FRAME
    return end


def files_beside(path: Path) -> Sequence[str]:
    """Return the names of this file and of those that SQLite keeps for it, such as its log."""
    return names_in(path.parent, f'{path.name}*')


def all_files_beside(path: Path) -> Sequence[str]:
    """Like `files_beside`, but always include an empty log, as of a database that is open."""
    return sorted(other.name for other in path.parent.glob(f'{path.name}*'))
