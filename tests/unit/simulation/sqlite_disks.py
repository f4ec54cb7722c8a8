"""`FileSimulation`: a simulation in which each node's simulated disk also has a real SQLite file.

After a crash, a file must contain the same data as the simulated disk. Each crash changes the file
as `kill -9` or a power cut can: data that SQLite has not synced may be lost.
"""

import sqlite3
from asyncio import Future
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any, ClassVar

from consensual.raft.core.effects import Stored, Write
from consensual.raft.errors import StorageError
from consensual.storage.sqlite.writer import Database
from consensual.testing.simulation.disk import Disk, MountedDisk
from consensual.testing.simulation.process import Process
from consensual.testing.simulation.simulation import Simulation
from tests.soak.cluster import Store
from tests.unit.simulation.tears import HEADER, mixed, torn_log

FRAME = 24 + 4096
"""Bytes of a changed page in a write-ahead log of SQLite, including its header."""


class Connection(sqlite3.Connection):
    """Connection that records what it should sync, but does not sync, which would take long.

    mode: the last value of `PRAGMA synchronous`, by the path of the file.
    checkpoints: the number of checkpoints, by the path of the file.
    copied: the file and its write-ahead log before the last checkpoint, and the file after it, by
        the path of the file.
    opened: all connections, so that a test can close those that were left open.
    """

    opened: ClassVar['list[Connection]'] = []
    mode: ClassVar[dict[str, str]] = {}
    checkpoints: ClassVar[dict[str, int]] = {}
    copied: ClassVar[dict[str, tuple[bytes, bytes, bytes]]] = {}

    def __init__(self, database: Any, **options: Any) -> None:
        super().__init__(database, **options)
        self.opened.append(self)
        self.path = str(database)
        self.checkpoints[self.path] = 0
        self.set_trace_callback(self._see)

    def execute(self, sql: str, *parameters: Any) -> sqlite3.Cursor:
        if sql.startswith('PRAGMA synchronous'):
            self.mode[self.path] = sql.rpartition(' ')[2]
            sql = 'PRAGMA synchronous = OFF'
        if not sql.startswith('PRAGMA wal_checkpoint'):
            return super().execute(sql, *parameters)
        path = Path(self.path)
        before, log = path.read_bytes(), path.with_name(f'{path.name}-wal').read_bytes()
        cursor = super().execute(sql, *parameters)
        self.copied[self.path] = before, log, path.read_bytes()
        return cursor

    def _see(self, sql: str) -> None:
        self.checkpoints[self.path] += sql.startswith('PRAGMA wal_checkpoint')


class File:
    """SQLite file of one node, which can crash and restart many times.

    lost_writes: how many writes were lost by a crash.
    failed_writes: how many writes failed because the disk was full.
    log_restarts: how often SQLite began to overwrite the write-ahead log from its start.
    preallocations: how often the write-ahead log was preallocated.
    partial_checkpoints: how often a crash interrupted a checkpoint.
    """

    def __init__(self, path: Path, random: Random) -> None:
        self.lost_writes = self.failed_writes = self.log_restarts = 0
        self.preallocations = self.partial_checkpoints = 0
        self._path = path
        self._log_path = path.with_name(f'{path.name}-wal')
        self._random = random
        self._database: Database | None = None
        # The write-ahead log as it was last synced, and as it was synced before the latest write.
        self._synced = self._synced_before = b''

    def open(self) -> Stored | None:
        """Return the stored data to a new process. Raises the errors of the storage."""
        is_new = not self._path.exists()
        self._database = Database(self._path)
        try:
            stored = self._database.load()
        except StorageError:
            self._database = None
            raise
        if is_new or Connection.checkpoints[str(self._path)]:
            self._synced = self._log()
        self._synced_before = self._synced
        return stored

    def write(self, write: Write) -> None:
        """Write. The write is durable afterwards if the storage lets SQLite sync each commit."""
        assert self._database is not None
        before, checkpoints = self._log(), Connection.checkpoints[str(self._path)]
        self._database.checkpoint_if_due()
        log = self._log()
        if log != before or Connection.checkpoints[str(self._path)] > checkpoints:
            self._synced = log  # a checkpoint and a preallocation both sync the log
        self._database.write(write)
        self._synced_before = self._synced
        self.preallocations += len(log) > len(before)
        self.log_restarts += log[:HEADER] != before[:HEADER]
        if Connection.mode[str(self._path)] == 'FULL':
            self._synced = self._log()

    def write_with_little_space(self, write: Write) -> None:
        """Write to a disk that is almost full: the write fails at a random byte, or succeeds.

        After the end of the log, there may be older frames. One of them may end with the same bytes
        as the new frame. Then the new frame would be complete although its write failed, which
        the model does not allow. So the older frames are overwritten first.
        """
        log, end = self._log(), HEADER
        # Frames of the present log contain the same random bytes as its header (SQLite's "salts").
        while log[16:24] == log[end + 8 : end + 16] != b'':
            end += FRAME
        if end < len(log):
            with self._log_path.open('r+b') as file:
                file.seek(end)
                file.write(b'\xff' * min(2 * FRAME, len(log) - end))
            self._synced = self._log()  # a power cut must not bring the older frames back
        space = self._random.choice((0, end)) + self._random.randrange(2 * FRAME)
        with _file_size_limit(space):
            try:
                self.write(write)
            except StorageError:
                self.failed_writes += 1
                raise

    def close(self) -> None:
        """Close the file, as a node does when it is stopped."""
        assert self._database is not None
        self._database.close()
        self._database = None
        self._synced = self._log()

    def end(self, kept: Stored | None, *, is_under_way: bool) -> None:
        """Simulate a crash of the process.

        kept: the data that the file must contain afterwards.
        is_under_way: whether `kept` includes a write that was not reported as durable yet.
        """
        assert self._database is not None
        # Closing the database makes a checkpoint, which a crash would not do. So remember the files
        # before it, and restore them below.
        log, content = self._log(), self._path.read_bytes()
        Connection.copied.pop(str(self._path), None)
        self._database.close()
        copied = Connection.copied.get(str(self._path), (content, log, self._path.read_bytes()))
        self._database = None
        is_lost = self._load_all() != kept  # the last write must not be in the file
        if is_lost or is_under_way:
            self._synced = self._synced_before
        is_power_cut = is_lost or (not is_under_way and self._random.random() < 0.5)
        left = torn_log(self._synced, log, self._random) if is_power_cut else log
        self.lost_writes += is_lost
        # The process may also crash during a checkpoint: only some pages are copied to the file.
        if left == log and not is_under_way and self._random.random() < 0.3:
            content, left, after = copied
            self.partial_checkpoints += content != after
            content, self._synced = mixed(content, after, self._random), left
        self._path.write_bytes(content)
        if left:
            self._log_path.write_bytes(left)

    def _load_all(self) -> Stored | None:
        """Return the data in the file, including all writes that are not synced."""
        database = Database(self._path)
        stored = database.load()
        database.close()
        return stored

    def _log(self) -> bytes:
        return self._log_path.read_bytes() if self._log_path.exists() else b''


class FileDisk(Disk):
    """Simulated disk with a file. The simulated disk defines what the file must contain.

    A write goes to the file at once, and to the simulated disk when it is durable there. At a
    crash, the file loses the writes that the simulated disk does not have.

    report: called with a description of each difference.
    """

    def __init__(
        self, *arguments: Any, file: File, report: Callable[[str], None], **options: Any
    ) -> None:
        super().__init__(*arguments, **options)
        self.file = file
        self._report = report
        self._mounted: MountedDisk | None = None
        self._fails_next = False

    def fail_next_write(self, *, is_written: bool) -> None:
        """Let the next write fail, either on the simulated disk or in the file.

        is_written: whether the data are stored although the write fails. An SQLite file cannot
            fail in this way.
        """
        if is_written:
            super().fail_next_write(is_written=True)
        else:
            self._fails_next = True

    def heal(self) -> None:
        """See `Disk`."""
        super().heal()
        self._fails_next = False

    def edit(self, write: Write) -> None:
        """Change the contents of the simulated disk and of the file."""
        super().edit(write)
        self.file.open()
        self.file.write(write)
        self.file.close()

    def unmount(self) -> None:
        """Simulate the crash for the file, too."""
        user, self._mounted, self._fails_next = self._mounted, None, False
        if user is None:
            return super().unmount()
        before = super().take(user)
        super().unmount()  # at random, an unfinished write is stored or lost
        after = super().take(user)
        super().release(user)
        self.file.end(after, is_under_way=before != after)

    def take(self, user: MountedDisk) -> Stored | None:
        """Return the data in the file, which must be those on the simulated disk."""
        expected = super().take(user)
        try:
            found = self.file.open()
        except StorageError as error:
            self._report(f'{expected} was stored, but cannot be loaded: {error!r}')
            super().release(user)
            raise
        if found != expected:
            self._report(f'{expected} was stored, but {found} was loaded')
        self._mounted = user
        return found

    def release(self, user: MountedDisk) -> None:
        """See `Disk`."""
        super().release(user)
        if self._mounted is user:
            self._mounted = None
            self.file.close()

    def write(self, write: Write, process: Process) -> 'Future[None] | None':
        """Write to the file, then to the simulated disk, which may delay the write or fail."""
        is_full, fails = self.is_full, self.is_full or self._fails_next
        self._fails_next = False
        try:
            (self.file.write_with_little_space if fails else self.file.write)(write)
        except StorageError as error:
            if not fails:
                raise
            self.has_failed = True
            failing: Future[None] = process.create_future()
            failing.set_exception(error)
            return failing
        self.is_full = False  # the file had enough space for this write
        try:
            return super().write(write, process)
        finally:
            self.is_full = is_full


class FileSimulation(Simulation):
    """Simulation whose disks have SQLite files.

    directory: an empty directory for these files.
    """

    def __init__(
        self,
        directory: Path,
        *,
        make_file: Callable[[Path, Random], File] = File,
        **options: Any,
    ) -> None:
        super().__init__(Store, **options)
        self.files: list[File] = []
        self._directory = directory
        self._make_file = make_file
        self.world.make_disk = self._make

    def _make(self, *arguments: Any, **options: Any) -> FileDisk:
        name = f'{len(self.files)}.db'
        file = self._make_file(self._directory / name, self.world.random(f'file {name}'))
        self.files.append(file)

        def report(text: str) -> None:
            self.world.checker.report('file_gives_back_what_was_stored', f'{name}: {text}')

        return FileDisk(*arguments, file=file, report=report, **options)


@contextmanager
def _file_size_limit(size: int) -> Iterator[None]:
    """Let this process write at most `size` bytes to each file, as on a full disk."""
    import resource  # noqa: PLC0415 - not on every platform

    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
