"""`FileStorageConformance`: tests of what a storage does with its files, and with the event loop.

They are part of `StorageConformance`. They look for files in `StorageConformance.directory`. A test
that finds none is skipped.
"""

import asyncio
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from consensual.raft.errors import StorageLocked
from consensual.raft.interfaces import Write, result_of
from consensual.testing.conformance.event_loop import check_blocks_briefly
from consensual.testing.conformance.storage import page_cache
from consensual.testing.conformance.storage.damage import read_files
from consensual.testing.conformance.storage.harness import (
    HARD_STATE,
    StorageUnderTest,
    entries_of,
    entry_of,
    new_name,
    snapshot_of,
)
from consensual.testing.conformance.storage.processes import OtherProcess


class FileStorageConformance:
    """Mixin of `StorageConformance`, which has the hooks that these tests call."""

    directory: Path
    open: Callable[[str], Any]

    async def test_writes_do_not_block_the_event_loop(self) -> None:
        """A disk can need seconds for one write. Meanwhile the node must send heartbeats."""
        async with _storage_of(self) as storage:
            await storage.write(HARD_STATE, 1, entries_of(5))
            await check_blocks_briefly(
                lambda: storage.append(entry_of('short')), 'the write of a short entry'
            )

    # other processes

    async def test_storage_is_locked_for_other_processes(self) -> None:
        """An operator can start a node twice. Without a lock, both would vote in the same term."""
        other_process = OtherProcess(self)
        async with _storage_of(self) as storage:
            await storage.write(HARD_STATE, 1, entries_of(5))
            for situation in ('after a write', 'after the log was compacted'):
                result = await other_process.load(storage.name)
                assert result == 'locked', (
                    f'{situation}, load in another process must raise StorageLocked while this one '
                    f'uses the data, not: {result}. Two nodes with the same data could vote for '
                    'two leaders in one term. Lock the data for all processes, for example with '
                    'fcntl.flock. If a file is replaced, its lock is lost, so use a separate lock '
                    'file'
                )
                await storage.write(snapshot=snapshot_of(4), log_start=5)

    async def test_storage_of_a_killed_process_can_be_loaded(self) -> None:
        """The system releases the locks of a killed process, but does not remove a lock file."""
        other_process = OtherProcess(self)
        async with _storage_of(self) as storage:
            await storage.write(HARD_STATE, 1, entries_of(5))
        entry = entry_of('written right before kill -9')
        result = await other_process.write_and_die(storage.name, 6, entry)
        assert result == 'killed', f'a write in another process did not complete: {result}'
        storage.model.apply(Write(0, None, 6, [entry]))
        situation = 'kill -9 of the process that used the data, right after a completed write'
        with _naming(situation):
            opened = await result_of(self.open(storage.name))
            try:
                storage.check_same(await result_of(opened.load()), situation)
            finally:
                await result_of(opened.close())

    async def test_write_is_atomic_if_its_process_is_killed_at_any_step(self) -> None:
        """A write is killed before each call that can change a file; see `killed_writes`."""
        other_process = OtherProcess(self)
        result = await other_process.kill_writes(new_name())
        assert result == 'correct', result

    # crashes and full disks

    async def test_completed_write_is_on_the_disk(self) -> None:
        """After a power failure, a disk has only what was written by `fsync` or a similar call.

        Without such a call, the system writes the data up to half a minute later.
        """
        if not page_cache.can_tell(self.directory):
            pytest.skip(
                'this system cannot report whether data has reached the disk. The test needs Linux '
                '6.5 or later, and a temporary directory on a real disk: use pytest '
                '--basetemp=DIRECTORY'
            )
        random = Random(1)  # noqa: S311 - reproducible
        async with _storage_of(self) as storage:
            await storage.write(HARD_STATE, 1, entries_of(5))
            for _ in range(3):
                text = random.randbytes(16).hex()
                await storage.append(entry_of(text))
                places = [
                    (path, offset)
                    for path, data in read_files(self.directory).items()
                    if (offset := data.find(text.encode())) >= 0
                ]
                if not places:
                    pytest.skip('no file in self.directory contains the text of an entry')
                assert any(page_cache.is_on_disk(*place, len(text)) for place in places), (
                    'a completed write is not on the disk yet, only in the page cache '
                    f'({places[0][0].name}). A power failure would lose commands and votes that '
                    'others rely on: call os.fsync before the write completes (on macOS, fcntl '
                    'with F_FULLFSYNC)'
                )

    async def test_write_that_was_cut_off_does_not_prevent_a_start(self) -> None:
        """`kill -9` or a power failure can leave the start of a record at the end of a file.

        The write was not complete, so ignore that part, and remove it before the next write.
        """
        for part in (0.01, 0.5, 0.99):
            async with _storage_of(self) as storage:
                await storage.write(HARD_STATE, 1, entries_of(5))
                before = read_files(self.directory)
                model = storage.model.copy()
                write = Write(0, None, 6, entries_of(3, 'cut off'))
                await storage.apply(write)
                after = read_files(self.directory)
                changed = [
                    path
                    for path, data in after.items()
                    # SQLite rebuilds its file *-shm after a crash, so changes to it do not count.
                    if data != before.get(path) and not path.name.endswith('-shm')
                ]
                if len(changed) != 1 or not after[changed[0]].startswith(
                    before.get(changed[0], b'')
                ):
                    # Only for an append does this test know what a crash can leave in the files.
                    pytest.skip(
                        'this test only applies if each write appends to a single file in '
                        'self.directory'
                    )
                path = changed[0]
                old_size = len(before.get(changed[0], b''))
                added = path.stat().st_size - old_size
                os.truncate(path, old_size + max(1, int(part * added)))
                storage.model = model
                situation = f'kill -9 during a write, after {part:.0%} of it had reached the file'
                with _naming(situation):
                    await storage.crash_and_check(situation, write)
                    await _check_usable(storage, situation)

    async def test_damaged_record_is_not_skipped(self) -> None:
        """After a change of any byte, `load` raises an error or returns all data unchanged.

        Only an incomplete record at the very end was never acknowledged, and may be ignored. The
        test changes bytes in hundreds of places, one after the other.
        """
        other_process = OtherProcess(self)  # a damaged database can crash its process
        result = await other_process.load_damaged(new_name())
        assert result == 'correct', result

    async def test_failed_load_releases_the_lock(self) -> None:
        """After `load` has raised, a repaired file can be loaded in the same process.

        The node does not call `close` after a failed `load`.
        """
        text = b'text that will be damaged'
        async with _storage_of(self) as storage:
            await storage.append(entry_of(text.decode()))
            await storage.append(entry_of('last'))
        files = {path: data for path, data in read_files(self.directory).items() if text in data}
        if not files:
            pytest.skip('no file in self.directory contains the text of an entry')
        for path, data in files.items():
            path.write_bytes(data.replace(text, text.upper()))
        damaged = await result_of(self.open(storage.name))
        failure = await _error_of(damaged.load)
        for path, data in files.items():
            path.write_bytes(data)
        try:
            if failure is None:
                pytest.skip('load ignored the damage: see test_damaged_record_is_not_skipped')
            for repaired in (await result_of(self.open(storage.name)), damaged):
                for _ in range(10):  # like a node, try again: the lock may be released in a thread
                    error = await _error_of(repaired.load)
                    if not isinstance(error, StorageLocked):
                        break
                    await asyncio.sleep(0.1)
                assert error is None, (
                    f'load raised {failure!r:.200}. After the file was repaired, load raised '
                    f'{error!r:.200}, so the node cannot start again in this process. Release the '
                    'lock before load raises: the node does not call close after a failed load'
                )
                await result_of(repaired.close())
        finally:
            with suppress(Exception):  # after an error, it can be in any state
                await result_of(damaged.close())

    async def test_full_disk_does_not_prevent_a_start(self) -> None:
        """A write to a full disk fails half-way, and the node stops. With space, it must start."""
        later = replace(HARD_STATE, current_term=HARD_STATE.current_term + 1)
        writes = (
            Write(0, later, 2, [entry_of('y' * 200_000)]),
            Write(0, later, 4, entries_of(2, 'new'), snapshot_of(3, b'z' * 800_000), 3),
        )
        for space in (1, 1000, 10_000, 100_000):
            for write in writes:
                async with _storage_of(self) as storage:
                    await storage.write(HARD_STATE, 1, [*entries_of(4), entry_of('x' * 300_000)])
                    largest = max(map(len, read_files(self.directory).values()), default=0)
                    if not largest:
                        pytest.skip('the storage has no files in self.directory')
                    situation = f'a large write to a disk with {space} bytes of space'
                    unfinished: Write | None = None
                    with _largest_file(largest + space):
                        try:
                            await storage.apply(write)
                        except Exception:  # noqa: BLE001 - a storage may raise any error
                            unfinished = write
                    situation += (
                        ' failed, so all or nothing of it must be stored'
                        if unfinished
                        else ' raised no error, so all of it must be stored'
                    )
                    with _naming(situation):
                        await storage.reopen_and_check(situation, unfinished)
                        await _check_usable(storage, situation)


async def _error_of(load: Callable[[], Any]) -> Exception | None:
    """Return the error that `load` raises, or None.

    As in a node, the error keeps its traceback, which can keep a file and its lock open.
    """
    try:
        await result_of(load())
    except Exception as error:  # noqa: BLE001 - StorageCorrupted, or an error of a library
        return error
    return None


async def _check_usable(storage: StorageUnderTest, situation: str) -> None:
    """Fail unless later writes are stored, too."""
    for _ in range(2):
        await storage.append(entry_of('later'))
        await storage.reopen_and_check(f'{situation}, then another write')


def _storage_of(suite: Any) -> StorageUnderTest:
    """Wrap the suite. Its type is `Any`, because the mixin itself does not have all hooks."""
    return StorageUnderTest(suite)


@contextmanager
def _naming(situation: str) -> Iterator[None]:
    """Turn any error of the storage into a failure that names the situation."""
    try:
        yield
    except AssertionError:
        raise
    except Exception as error:
        raise AssertionError(
            f'{situation}. Then the storage raised {error!r:.300}: the node cannot start again'
        ) from error


@contextmanager
def _largest_file(size: int) -> Iterator[None]:
    """Let writes of this process fail if a file would exceed `size` bytes, as on a full disk."""
    resource = pytest.importorskip('resource', reason='this system cannot limit the size of files')
    if signal.getsignal(signal.SIGXFSZ) != signal.SIG_IGN:
        pytest.skip('the SIGXFSZ signal would terminate this process')
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
