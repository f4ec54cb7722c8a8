"""A storage in an SQLite file. Only a separate thread reads and writes the file.

This module runs that thread and returns its results to the event loop. It contains no Raft logic.
See `writer` for what the thread does with the file.
"""

from asyncio import AbstractEventLoop, Future, get_running_loop
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from os import PathLike, fsdecode
from pathlib import Path
from queue import Empty, SimpleQueue
from shutil import disk_usage
from threading import Lock, Thread
from time import monotonic
from typing import Any, Never
from weakref import WeakKeyDictionary, WeakSet, finalize

from consensual._host.threads import own_threads
from consensual.raft.errors import InvalidParameters, StorageError, StorageFailed, StorageLocked
from consensual.raft.interfaces import Stored, Write
from consensual.raft.records import payload_size
from consensual.storage.sqlite.files import target_of, wal_of
from consensual.storage.sqlite.schema import PIECE_BYTES
from consensual.storage.sqlite.writer import Database

WAIT_LIMIT = 0.001
"""Maximum seconds for which the event loop blocks to wait for a small write.

The loop blocks only if the previous small write finished within this time. Blocking is faster,
because waking the loop from the thread takes about as long as a write to a fast disk. A slow or
stalled disk blocks the loop only once, for this time, so heartbeats continue. A loop with several
open storages never blocks, or their writes could not run at the same time.
"""

SMALL_ENTRY = 512
"""The event loop blocks on a write (`WAIT_LIMIT`) only if its entry is at most this many bytes.

A larger entry is probably a batch of commands, and then the event loop has other work to do.
"""

CHECK_INTERVAL = 1.0
"""Seconds without a write after which the thread checks that the files still exist.

The thread polls, because there is no portable notification for a removed file.
"""


class Job:
    """A function for the thread to call, and the future of its result.

    The thread and the event loop race for the lock `_claim`. If the job ends while the loop blocks
    in `wait`, the thread gets the lock and passes the result through the queue `_outcome`. If the
    loop gives up first, it gets the lock, and the thread passes the result by a callback.

    is_awaited: the loop will call `wait`. Otherwise the loop takes the lock at once.
    """

    def __init__(self, call: Callable[[], Any], *, is_awaited: bool) -> None:
        self.call = call
        self.future: Future[Any] = get_running_loop().create_future()
        self._claim = Lock()
        self._outcome: SimpleQueue[tuple[BaseException | None, Any]] = SimpleQueue()
        if not is_awaited:
            self._claim.acquire()

    def wait(self) -> None:
        """Block the event loop until the job has ended, but for `WAIT_LIMIT` at most."""
        try:
            self._settle(*self._outcome.get(timeout=WAIT_LIMIT))
        except Empty:
            if not self._claim.acquire(blocking=False):  # the job has ended just now
                self._settle(*self._outcome.get())

    def run(self) -> None:
        """Call the function, and pass its outcome to the event loop. Called by the thread."""
        try:
            result = self.call()
        except BaseException as error:  # noqa: BLE001 - passed on to the caller
            self._report(error, None)
        else:
            self._report(None, result)

    def _report(self, error: BaseException | None, result: Any) -> None:
        if self._claim.acquire(blocking=False):
            return self._outcome.put((error, result))
        loop = self.future.get_loop()
        try:
            loop.call_soon_threadsafe(self._settle, error, result)
        except RuntimeError:  # the loop is closed, so no caller is waiting
            if not loop.is_closed():
                raise

    def _settle(self, error: BaseException | None, result: Any) -> None:
        if self.future.done():  # the caller was cancelled
            return
        if error is None:
            self.future.set_result(result)
        else:
            self.future.set_exception(error)


Jobs = SimpleQueue[Job | None]
"""The job queue of a writer thread. None tells the thread to exit."""


class SQLiteStorage:
    """Keeps a node's data in a file, so that it survives restarts and power cuts.

    path: the path of the file. The first `load` creates the file; its directory must exist. A
        running node also has a write-ahead log, `<path>-wal`, which remains if the node is killed.
        The two belong together: copy, move and keep both. If the path is a symbolic link, the log
        is next to its target, as `<target>-wal` (except on Windows).

    Only one node can have the file open, so stop a node before you replace it. Otherwise the new
    node's first call waits up to 35 s for the file, regardless of that call's timeout.

    If someone deletes the files while they are open, the storage saves their data to a new file at
    the same path, and fails all later writes.

    Each write is one transaction and one sync. Writes run in a background thread, which `close`
    stops. The interpreter does not wait for this thread when it exits: writes that are complete by
    then are durable, and the others were never acknowledged. Call all methods on the thread of a
    running event loop.

    Raises `InvalidParameters` for a path that is not a file path, such as ':memory:'.
    """

    def __init__(self, path: str | PathLike[str], **removed: Never) -> None:
        if removed:
            raise TypeError(
                f'SQLiteStorage takes only a path, and no longer has inline_writes: remove '
                f'{", ".join(map(repr, removed))} from the call'
            )
        text = fsdecode(path)
        if text in ('', ':memory:') or '\0' in text:
            raise InvalidParameters(
                f'{text!r} is not a file path, so no data would be kept: give the path of a file, '
                'or use MemoryStorage to keep the data in memory only'
            )
        self.path = Path(text).absolute()
        self._writer: _Writer | None = None
        # The last writer that was shut down. It may still have the file open.
        self._previous_writer: _Writer | None = None

    def __repr__(self) -> str:
        return f'SQLiteStorage({str(self.path)!r})'

    async def load(self) -> Stored | None:
        """Open and lock the file, check every record, and return the data; None if there is none.

        Raises `StorageLocked` if the file is open elsewhere, in this process or another one;
        `StorageCorrupted` if a record fails its checksum or is missing, or if the write-ahead log
        is missing; `StorageFailed` if the file is not a node's storage, has a newer format, or
        cannot be opened; `StorageFull` if there is not enough space to recover after a kill.
        """
        return await self.__load(streamed=False)

    async def load_streamed(self) -> Stored | None:
        """Like `load`, but leave a large snapshot in the file instead of reading it into memory."""
        return await self.__load(streamed=True)

    def spool_directory(self) -> Path:
        """Return the file's directory, where the node keeps temporary files for large snapshots."""
        return target_of(self.path).parent

    async def __load(self, *, streamed: bool) -> Stored | None:
        if self._writer is not None:
            self._writer.database.check_process()  # a forked process gets a more exact error
            raise StorageLocked(f'{self!r} is in use by a node: give each node its own storage')
        writer = self._writer = _Writer(self, previous=self._previous_writer)
        try:
            stored: Stored | None = await writer.submit(
                partial(writer.database.load, streamed=streamed)
            )
        except BaseException:
            # The thread closes and unlocks the file later. The next `load` waits for its end.
            if self._writer is writer:  # after a `close`, a later `load` may have its own writer
                self._writer = None
                self._previous_writer = writer
            writer.shut_down()
            raise
        return stored

    def write(self, write: Write) -> Awaitable[None]:
        """Queue the write; it is durable when the returned awaitable is done.

        Writes are carried out in the order of the calls. Cancelling the awaitable does not cancel
        the write. The awaitable raises `StorageFull` or `StorageFailed`. After that, every later
        write fails, too, until the storage is closed and loaded again.

        While the disk is fast, this call may wait up to 1 ms for one small entry to be written.

        Raises `StorageFailed` if the storage is not loaded.
        """
        if self._writer is None:
            raise StorageFailed(f'{self!r} is not open: call load() before write()')
        is_small = (
            write.snapshot is None
            and len(write.entries) == 1
            and payload_size(write.entries[0].payload) <= SMALL_ENTRY
        )
        return self._writer.submit(self._writer.database.write, write, may_wait=is_small)

    async def stage(self, data: bytes) -> None:
        """Store the data of the next snapshot in advance, in chunks, so as not to delay writes.

        Other writes are carried out between the chunks. The later write of the snapshot does not
        store the data again, if its `snapshot.data` is this same object. Until that write, `load`
        does not return the data. Calling this again with different data replaces the staged data.
        The call must finish before you call `close`.

        Raises `StorageFull` or `StorageFailed`, as `write` does.
        """
        writer = self._writer
        if writer is None:
            raise StorageFailed(f'{self!r} is not open: call load() before stage()')
        if len(data) > PIECE_BYTES:  # smaller data is stored by the write of the snapshot
            is_complete = False
            while not is_complete:
                is_complete = await writer.submit(writer.database.stage_chunk, data)

    def measure_disk(self) -> tuple[int, int] | None:
        """Return the files' size and the free space on their disk, in bytes; None if unknown."""
        try:
            path = target_of(self.path)
            used = path.stat().st_size
            with suppress(FileNotFoundError):
                used += wal_of(path).stat().st_size
            return used, disk_usage(path.parent).free
        except OSError:
            return None

    def find_failure(self) -> StorageError | None:
        """Return why the next write will fail, such as removed files, or None if unknown."""
        return None if self._writer is None else self._writer.database.failure

    def close(self) -> Awaitable[None] | None:
        """Let the thread finish all queued writes, then close and unlock the file.

        Returns an awaitable that is done when the file is closed, or None if it is closed already.
        Afterwards all data is in one file, without a write-ahead log. A second call only waits for
        the first one.
        """
        writer, self._writer = self._writer, None
        if writer is None:
            previous = self._previous_writer
            if previous is None or not previous.thread.is_alive():
                return None
            return get_running_loop().run_in_executor(own_threads, previous.thread.join)
        if not writer.thread.is_alive():
            return None  # in a forked process, which has no such thread: see `Database.abandon`
        self._previous_writer = writer
        closed = writer.submit(_check_and_close, writer.database)
        writer.shut_down()
        return _wait_until_closed(closed, writer.thread)


_open_writers: 'WeakKeyDictionary[AbstractEventLoop, WeakSet[_Writer]]' = WeakKeyDictionary()
"""The writers that each event loop has started, and not shut down yet."""


class _Writer:
    """A thread that runs queued jobs on a database, one after another.

    previous: the last writer of the same storage. It may still have the file open, so the new
        thread first waits for the end of the old one.

    If the storage is garbage collected without `close`, the thread closes the file and ends, too.
    """

    def __init__(self, storage: SQLiteStorage, *, previous: '_Writer | None') -> None:
        self.database = Database(storage.path)
        self.jobs: Jobs = SimpleQueue()
        self._is_quick = False
        self._in_use = self.database.in_use
        self._writers_of_loop = _open_writers.setdefault(get_running_loop(), WeakSet())
        self._writers_of_loop.add(self)
        self._finalizer = finalize(storage, self.jobs.put, None)
        self._finalizer.atexit = False  # useless: the interpreter does not wait for the thread
        # The thread gets no reference to the storage: it would prevent its garbage collection.
        self.thread: Thread = Thread(
            target=self._run_jobs,
            args=(previous.thread if previous is not None else None,),
            name=f'{storage.path}',
            daemon=True,
        )
        self.thread.start()

    def shut_down(self) -> None:
        """Make the thread close the file and end, once all queued jobs are done. Idempotent."""
        # Calling the finalizer would not be enough: it does nothing in an exit handler.
        self._finalizer.detach()
        self._writers_of_loop.discard(self)
        self.jobs.put(None)

    def submit(
        self, call: Callable[..., Any], *arguments: Any, may_wait: bool = False
    ) -> 'Future[Any]':
        """Queue a job and return a future of its result.

        may_wait: block the loop for the job, if the last such job was quick; see `WAIT_LIMIT`.

        Raises `StorageFailed` in a forked process, where the thread does not exist.
        """
        self.database.check_process()
        is_awaited = may_wait and self._is_quick and len(self._writers_of_loop) == 1
        work = partial(call, *arguments)
        job = Job(partial(self._measure, work) if may_wait else work, is_awaited=is_awaited)
        self._is_quick &= not may_wait  # until the thread has measured this job
        self.jobs.put(job)
        if is_awaited:
            job.wait()
        return job.future

    def _measure(self, work: Callable[[], None]) -> None:
        started = monotonic()
        work()
        self._is_quick = monotonic() - started < WAIT_LIMIT

    def _run_jobs(self, previous_thread: Thread | None) -> None:
        """Run jobs until the queue yields None, then close the file.

        previous_thread: the thread of the previous writer, which may still have the file open.
        """
        if previous_thread is not None:
            previous_thread.join()
        try:
            while (job := self._next_job()) is not None:
                with self._in_use:
                    job.run()
                    del job  # or a large write would stay in memory until the next job
                    self.database.checkpoint_if_due()
        finally:
            with self._in_use:
                self.database.close()  # does nothing if `SQLiteStorage.close` has queued this

    def _next_job(self) -> Job | None:
        while True:
            try:
                return self.jobs.get(timeout=CHECK_INTERVAL)
            except Empty:
                with self._in_use:
                    self.database.check_files()


def _check_and_close(database: Database) -> None:
    database.check_files()  # the last chance to save the data if the files were unlinked
    database.close()


async def _wait_until_closed(closed: 'Future[None]', thread: Thread) -> None:
    """Wait until the file is closed and the thread has ended.

    closed: the future of the thread's last job, which closes the file.
    """
    try:
        await closed
    finally:
        # If this call was cancelled, the thread may still write: `join` would block the loop.
        if closed.done() and not closed.cancelled():
            thread.join()  # returns at once, because the last job is done
