"""A correct storage in a file, and the typical mistakes in such storages.

`MISTAKES` names the test of the conformance suite that finds each one.
"""

import asyncio
import fcntl
import os
import sqlite3
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO
from zlib import crc32

import msgspec
from msgspec.structs import replace

from consensual.raft import Stored, Write
from consensual.raft.errors import StorageCorrupted, StorageLocked
from consensual.storage import MemoryStorage


def encode(write: Write) -> bytes:
    """Return the line for a write."""
    text = msgspec.json.encode(write) + b'\n'
    return b'%08x ' % crc32(text) + text


class FileStorage:
    """Storage that obeys all rules. It appends each write to a file, as a line of JSON.

    Each line begins with its checksum.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.file: BinaryIO | None = None

    def load(self) -> Stored | None:
        file = self.path.open('a+b', buffering=0)
        try:
            self.lock(file)
        except BlockingIOError:
            file.close()
            raise StorageLocked(f'{self.path} is in use') from None
        self.file, memory = file, MemoryStorage()
        file.seek(0)
        lines = file.read().splitlines(keepends=True)
        if lines and not lines[-1].endswith(b'\n'):
            self.remove_end(file, len(lines.pop()))
        for number, line in enumerate(lines, 1):
            try:
                write = self.decode(line)
            except (ValueError, msgspec.MsgspecError) as error:
                file.close()
                raise StorageCorrupted(f'{self.path}, line {number}: {error}') from error
            if write is None:
                break
            memory.write(write)
        return memory.load()

    def decode(self, line: bytes) -> Write | None:
        checksum, _, text = line.partition(b' ')
        if checksum != b'%08x' % crc32(text):
            raise ValueError('the line does not match its checksum')
        return msgspec.json.decode(text, type=Write)

    def lock(self, file: BinaryIO) -> None:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def remove_end(self, file: BinaryIO, size: int) -> None:
        """Remove the beginning of a line that was never acknowledged."""
        file.truncate(file.seek(0, os.SEEK_END) - size)

    async def write(self, write: Write) -> None:
        await asyncio.to_thread(self.append, encode(write))

    def append(self, line: bytes) -> None:
        assert self.file is not None
        while line:
            line = line[self.file.write(line) :]
        self.sync()

    def sync(self) -> None:
        assert self.file is not None
        os.fsync(self.file)

    def close(self) -> None:
        if self.file is not None:
            self.file.close()


# Typical mistakes.


class KeepsTheBeginningOfALine(FileStorage):
    """The next line is written behind it, on the same line."""

    def remove_end(self, file: BinaryIO, size: int) -> None:
        pass


class LocksWithinOneProcess(FileStorage):
    in_use: set[Path] = set()  # noqa: RUF012 - shared on purpose

    def lock(self, file: BinaryIO) -> None:  # noqa: ARG002
        if self.path in self.in_use:
            raise BlockingIOError
        self.in_use.add(self.path)

    def close(self) -> None:
        super().close()
        self.in_use.discard(self.path)


class LeavesALockFile(FileStorage):
    """After `kill -9`, an operator has to remove the lock file."""

    def lock(self, file: BinaryIO) -> None:  # noqa: ARG002
        try:
            self.path.with_suffix('.lock').touch(exist_ok=False)
        except FileExistsError:
            raise BlockingIOError from None

    def close(self) -> None:
        super().close()
        self.path.with_suffix('.lock').unlink(missing_ok=True)


class NeverSyncs(FileStorage):
    def sync(self) -> None:
        pass


class SyncsOnTheEventLoop(FileStorage):
    """The disk is slow: a write takes 50 ms."""

    async def write(self, write: Write) -> None:
        self.append(encode(write))

    def sync(self) -> None:
        super().sync()
        time.sleep(0.05)


class IgnoresWhatWriteReturns(FileStorage):
    """An unbuffered file can write a part only, for example because the disk is full."""

    def append(self, line: bytes) -> None:
        assert self.file is not None
        self.file.write(line)
        self.sync()


class WritesTheHardStateFirst(FileStorage):
    """Uses a line for each part of a write, so that a part can be missing after an error."""

    async def write(self, write: Write) -> None:
        if write.hard_state is not None:
            await super().write(Write(0, write.hard_state))
        await super().write(replace(write, hard_state=None))


class OverwritesTheOldState(FileStorage):
    """Writes the whole state anew for each write. For a moment, the file is empty."""

    memory: MemoryStorage

    def load(self) -> Stored | None:
        stored = super().load()
        self.memory = MemoryStorage()
        if stored is not None:
            self.memory.write(_as_write(stored))
        return stored

    async def write(self, write: Write) -> None:
        self.memory.write(write)
        stored = self.memory.copy_after_crash().load()
        assert self.file is not None
        assert stored is not None
        self.file.truncate(0)
        await super().write(_as_write(stored))


class ReplacesTheOldFile(OverwritesTheOldState):
    """Never leaves half a file. But the lock was on the old one."""

    async def write(self, write: Write) -> None:
        self.memory.write(write)
        stored = self.memory.copy_after_crash().load()
        assert stored is not None
        await asyncio.to_thread(self.replace, encode(_as_write(stored)))

    def replace(self, line: bytes) -> None:
        new = self.path.with_suffix('.new')
        with new.open('wb') as file:
            file.write(line)
            file.flush()
            os.fsync(file)
        new.replace(self.path)


class WritesTheHardStateLast(FileStorage):
    async def write(self, write: Write) -> None:
        await super().write(replace(write, hard_state=None))
        if write.hard_state is not None:
            await super().write(Write(0, write.hard_state))


class SyncsBeforeItFlushes(FileStorage):
    """The data are in the buffer of the file object, which `fsync` does not know."""

    def load(self) -> Stored | None:
        stored = super().load()
        assert self.file is not None
        self.buffered = os.fdopen(os.dup(self.file.fileno()), 'ab')
        return stored

    def append(self, line: bytes) -> None:
        self.buffered.write(line)
        self.sync()

    def close(self) -> None:
        self.buffered.close()
        super().close()


class LogsErrors(FileStorage):
    def append(self, line: bytes) -> None:
        with suppress(OSError):
            super().append(line)


class DoesNotWaitForTheThread(FileStorage):
    """The disk is slow: it has written nothing when the storage is closed."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.closed = threading.Event()

    async def write(self, write: Write) -> None:
        asyncio.get_running_loop().run_in_executor(None, self.append, encode(write))

    def append(self, line: bytes) -> None:
        self.closed.wait(60)
        with suppress(ValueError):  # the file is closed
            super().append(line)

    def close(self) -> None:
        super().close()
        self.closed.set()


class LocksForOtherProcessesOnly(FileStorage):
    """POSIX locks belong to a process, so a second node in the same one gets the lock, too."""

    def lock(self, file: BinaryIO) -> None:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


class StopsAtADamagedLine(FileStorage):
    """Takes every damaged line for an incomplete one at the end."""

    def decode(self, line: bytes) -> Write | None:
        with suppress(ValueError):
            return super().decode(line)
        return None


class StaysLockedAfterAnError(FileStorage):
    """It waits for a call of `close`, which does not come."""

    def decode(self, line: bytes) -> Write | None:
        try:
            return super().decode(line)
        except ValueError as error:
            raise StorageCorrupted(f'{self.path}: {error}') from error  # the file stays open


class HasNoChecksums(FileStorage):
    """A damaged line can still be valid JSON."""

    def decode(self, line: bytes) -> Write | None:
        return msgspec.json.decode(line.partition(b' ')[2], type=Write)


class IgnoresADamagedLastLine(FileStorage):
    """Takes it for an incomplete one, although it has its end."""

    def decode(self, line: bytes) -> Write | None:
        try:
            return super().decode(line)
        except ValueError:
            if self.path.read_bytes().endswith(line):
                return None
            raise


class TrustsTheLengthOfARecord(FileStorage):
    """Each record begins with its length, which has no checksum.

    A damaged one makes the record look as if it was cut off at the end of the file.
    """

    def load(self) -> Stored | None:
        self.file = self.path.open('a+b', buffering=0)
        self.lock(self.file)
        self.file.seek(0)
        data, memory = self.file.read(), MemoryStorage()
        while len(data) >= 4 and len(data) >= 4 + (size := int.from_bytes(data[:4])):
            write = self.decode(data[4 : 4 + size])
            assert write is not None
            memory.write(write)
            data = data[4 + size :]
        return memory.load()

    def append(self, line: bytes) -> None:
        super().append(len(line).to_bytes(4) + line)


class DatabaseStorage:
    """Correct storage in an SQLite database, with a row for each write.

    The number of rows is in the header of the file, as `user_version`. Without it, a damaged page
    could hide some of them.
    """

    settings = 'PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL'

    def __init__(self, path: Path) -> None:
        self.path = path

    def load(self) -> Stored | None:
        self.lock()
        self.database = sqlite3.connect(self.path, check_same_thread=False, isolation_level=None)
        try:
            return self.read()
        except BaseException:
            self.close()
            raise

    def read(self) -> Stored | None:
        self.database.executescript(self.settings)
        self.database.execute('CREATE TABLE IF NOT EXISTS writes (data BLOB)')
        rows = self.database.execute('SELECT data FROM writes ORDER BY rowid').fetchall()
        self.check_count(len(rows))
        memory = MemoryStorage()
        for (data,) in rows:
            checksum, _, text = data.partition(b' ')
            if checksum != b'%08x' % crc32(text):
                raise StorageCorrupted(f'{self.path}: a row does not match its checksum')
            memory.write(msgspec.json.decode(text, type=Write))
        return memory.load()

    def check_count(self, count: int) -> None:
        [[self.count]] = self.database.execute('PRAGMA user_version')
        if count != self.count:
            raise StorageCorrupted(f'{self.path} has {count} rows of {self.count}')

    def lock(self) -> None:
        lock_file = Path(f'{self.path}.lock').open('wb')  # noqa: SIM115 - see `close`
        try:
            fcntl.flock(lock_file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            lock_file.close()
            raise StorageLocked(f'{self.path} is in use') from None
        self.lock_file = lock_file

    async def write(self, write: Write) -> None:
        await asyncio.to_thread(self.insert, write)

    def insert(self, write: Write) -> None:
        self.count += 1
        self.database.execute('BEGIN')
        self.database.execute('INSERT INTO writes VALUES (?)', (encode(write),))
        self.database.execute(f'PRAGMA user_version = {self.count}')
        self.database.execute('COMMIT')

    def close(self) -> None:
        self.database.close()
        self.lock_file.close()


class DoesNotSyncTheDatabase(DatabaseStorage):
    settings = 'PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL'


class UsesNoTransaction(DatabaseStorage):
    """Each part of a write is a transaction of its own."""

    def insert(self, write: Write) -> None:
        super().insert(Write(0, write.hard_state))
        super().insert(replace(write, hard_state=None))


class DoesNotCountItsRows(DatabaseStorage):
    """A damaged page can hide rows, and even the whole table."""

    def check_count(self, count: int) -> None:
        self.count = count


class TrustsTheLocksOfTheDatabase(DatabaseStorage):
    """SQLite locks a database only during a transaction."""

    def lock(self) -> None:
        self.lock_file = Path(f'{self.path}.lock').open('wb')  # noqa: SIM115 - see `close`


def _as_write(stored: Stored) -> Write:
    first, snapshot = stored.first_index, stored.snapshot
    return Write(0, stored.hard_state, first, stored.entries, snapshot, log_start=first)


MISTAKES: list[tuple[Any, str, str]] = [
    (
        SyncsOnTheEventLoop,
        'writes_do_not_block_the_event_loop',
        'the write of a short entry blocked the event loop for',
    ),
    (
        LocksWithinOneProcess,
        'storage_is_locked_for_other_processes',
        'must raise StorageLocked while this one uses the data, not: loaded',
    ),
    (
        LeavesALockFile,
        'storage_of_a_killed_process_can_be_loaded',
        'kill -9 of the process .* raised StorageLocked.* cannot start again',
    ),
    (NeverSyncs, 'completed_write_is_on_the_disk', 'is not on the disk yet'),
    (
        KeepsTheBeginningOfALine,
        'write_that_was_cut_off_does_not_prevent_a_start',
        'kill -9 during a write, .* the node cannot start again',
    ),
    (
        KeepsTheBeginningOfALine,
        'full_disk_does_not_prevent_a_start',
        'a large write to a disk with 1 bytes of space failed.* the node cannot start again',
    ),
    (IgnoresWhatWriteReturns, 'full_disk_does_not_prevent_a_start', 'raised no error, so all'),
    (WritesTheHardStateFirst, 'full_disk_does_not_prevent_a_start', 'failed, so all or nothing'),
    (OverwritesTheOldState, 'full_disk_does_not_prevent_a_start', 'a large write to a disk'),
    (
        OverwritesTheOldState,
        'write_is_atomic_if_its_process_is_killed_at_any_step',
        'kill -9 at step .* of a write: empty',
    ),
    (
        WritesTheHardStateLast,
        'write_is_atomic_if_its_process_is_killed_at_any_step',
        'kill -9 at step .* of a write: all or nothing',
    ),
    (
        UsesNoTransaction,
        'write_is_atomic_if_its_process_is_killed_at_any_step',
        'kill -9 at step .* of a write: all or nothing',
    ),
    (
        ReplacesTheOldFile,
        'storage_is_locked_for_other_processes',
        'If a file is replaced, its lock is lost',
    ),
    (SyncsBeforeItFlushes, 'storage_of_a_killed_process_can_be_loaded', 'right after a completed'),
    (LogsErrors, 'full_disk_does_not_prevent_a_start', 'raised no error, so all of it'),
    (
        DoesNotWaitForTheThread,
        'completed_write_survives_a_crash',
        'a write that completed right before a crash',
    ),
    (
        LocksForOtherProcessesOnly,
        'storage_in_use_cannot_be_loaded_again',
        'load must raise StorageLocked while the data is in use',
    ),
    (StopsAtADamagedLine, 'damaged_record_is_not_skipped', 'load returned only 0 of 8 entries'),
    (HasNoChecksums, 'damaged_record_is_not_skipped', 'needs a checksum of its own'),
    (IgnoresADamagedLastLine, 'damaged_record_is_not_skipped', 'returned only 7 of 8 entries'),
    (TrustsTheLengthOfARecord, 'damaged_record_is_not_skipped', 'check the length by itself'),
    (DoesNotCountItsRows, 'damaged_record_is_not_skipped', 'store the number of records'),
    (
        StaysLockedAfterAnError,
        'failed_load_releases_the_lock',
        'node cannot start again in this',
    ),
    (DoesNotSyncTheDatabase, 'completed_write_is_on_the_disk', 'is not on the disk yet'),
    (TrustsTheLocksOfTheDatabase, 'storage_is_locked_for_other_processes', 'not: loaded'),
]
"""Each mistake, the test that finds it, and what its message says (a regular expression)."""
