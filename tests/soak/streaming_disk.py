"""`streaming_disks`: lets the nodes of the soak test stream their snapshots through SQLite.

Each simulated disk has a real `Database`, which stages snapshots and serves their chunks. The
simulated disk still decides when a write is durable, and is the model of what the file must return.
A crash can fall between any two transactions, but tears none.
"""

import asyncio
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest.mock import patch

from consensual.raft.records import Snapshot, SnapshotData, Stored, Write, streamed_data
from consensual.storage.sqlite.reader import open_exclusive
from consensual.storage.sqlite.writer import Database
from consensual.testing.simulation.disk import Disk, MountedDisk
from consensual.testing.simulation.environment import Environment
from consensual.testing.simulation.process import Process
from consensual.testing.simulation.virtual_clock import VirtualClock
from consensual.testing.traces.whole_snapshots import whole_data
from tests.soak.whole_snapshots import WholeSnapshots, with_whole_snapshot

STAGING_TIME = 0.005
"""Seconds between two staged chunks."""

FULL_SPOOL = 0.01
"""The probability that a snapshot's temporary file has no room for its next chunk."""


@contextmanager
def streaming_disks(world: Environment, chunk_size: int) -> Iterator[None]:
    """Give the nodes that start in this block SQLite files, with chunks of `chunk_size` bytes.

    That size is a constant of the file format, and no setting. It is replaced in the whole process,
    so no real node may run there meanwhile.
    """
    with ExitStack() as stack:
        for name, value in _replacements(chunk_size, world.random('spools')).items():
            stack.enter_context(patch(f'consensual.{name}', value))
        directory = Path(stack.enter_context(TemporaryDirectory(prefix='consensual-soak-')))
        numbers = count()

        def make_disk(_: VirtualClock, random: Random, *, write_time: float) -> Disk:
            disk = _StreamingDisk(world, random, write_time, directory / f'{next(numbers)}.db')
            stack.callback(disk.close)
            return disk

        world.make_disk = make_disk
        world.wrap_recorder = WholeSnapshots
        yield


def _replacements(chunk_size: int, random: Random) -> dict[str, object]:
    """Return what lets a snapshot of a few chunks take the paths of a large one, by name."""

    def disk_usage(_: Path) -> SimpleNamespace:
        return SimpleNamespace(free=0 if random.random() < FULL_SPOOL else 1 << 40)

    return {
        'raft.core.snapshot_data.CHUNK_SIZE': chunk_size,
        'raft.records.SnapshotData.CHUNK_SIZE': chunk_size,
        'raft.large_state.spool.CHUNK_SIZE': chunk_size,
        'raft.large_state.spool.STREAMED_SIZE': chunk_size,
        'raft.large_state.spool.disk_usage': disk_usage,
        'raft.driver.runtime.snapshot_streams.MAX_BACKLOG': 4 * chunk_size,
        'storage.sqlite.schema.PIECE_BYTES': chunk_size,
        'storage.sqlite.reader.STREAMED_SIZE': chunk_size,
        'storage.sqlite.writer.CACHED_CHUNKS': 0,  # the cache would hide a missing row
        # These two only save time.
        'storage.sqlite.reader.PREALLOCATED_WAL_SIZE': 0,
        'storage.sqlite.writer.open_exclusive': _open_without_syncs,
    }


def _open_without_syncs(path: Path) -> sqlite3.Connection:
    connection = open_exclusive(path)
    connection.execute('PRAGMA synchronous = OFF')
    return connection


class _StreamingDisk(Disk):
    """Simulated disk that repeats each durable write in the file at `path`."""

    def __init__(self, world: Environment, random: Random, write_time: float, path: Path) -> None:
        super().__init__(world.timeline, random, write_time=write_time)
        self.path = path
        self.database = Database(path)
        self._checker = world.checker

    def mount(self, process: Process) -> MountedDisk:
        return _MountedStreamingDisk(self, process)

    def reopen(self) -> Stored | None:
        """Load the file as a new process does, and compare it with the model."""
        self.close()
        self.database = Database(self.path)
        stored = self.database.load(streamed=True)
        found = None if stored is None else with_whole_snapshot(stored)
        if found != self.contents.stored():
            self._report(f'{self.contents.stored()} was stored, but {found} was loaded')
        if stored is not None:
            self._check_reads(stored.snapshot)
        return stored

    def close(self) -> None:
        self.database.close()

    def _store(self, write: Write) -> None:
        super()._store(with_whole_snapshot(write))
        self.database.write(write)
        self.database.checkpoint_if_due()
        self._check_reads(write.snapshot)

    def _check_reads(self, snapshot: Snapshot | None) -> None:
        """Check each later read of a chunk. A node survives a bad one, but nothing damages them."""
        if snapshot is None or (source := streamed_data(snapshot.data)) is None:
            return
        expected = whole_data(snapshot.data)
        read_chunk = source.read_chunk
        database = self.database
        name = f'the snapshot up to index {snapshot.index}'

        def read_and_check(number: int) -> bytes:
            try:
                chunk = read_chunk(number)
            except Exception as error:
                if database is self.database:  # otherwise the read is from before a stop
                    self._report(f'reading chunk {number} of {name} raised {type(error).__name__}')
                raise
            start = number * SnapshotData.CHUNK_SIZE
            if chunk != expected[start : start + SnapshotData.CHUNK_SIZE]:
                self._report(f'chunk {number} of {name} has changed')
            return chunk

        source.read_chunk = read_and_check

    def _report(self, text: str) -> None:
        self._checker.report('file_gives_back_what_was_stored', f'{self.path.name}: {text}')


class _MountedStreamingDisk(MountedDisk):
    """Adds `SnapshotStreaming` and `SnapshotStaging`, like `SQLiteStorage` without its thread."""

    _disk: _StreamingDisk

    def load_streamed(self) -> Stored | None:
        self._disk.take(self)
        return self._disk.reopen()

    def spool_directory(self) -> Path:
        return self._disk.path.parent

    async def stage(self, data: bytes) -> None:
        if len(data) <= SnapshotData.CHUNK_SIZE:
            return
        while self._process.is_alive:
            if self._disk.database.stage_chunk(data):
                return
            await asyncio.sleep(STAGING_TIME)
