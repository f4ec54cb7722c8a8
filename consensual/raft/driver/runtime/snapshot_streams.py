"""Reads and writes disk-backed snapshots in threads, for storages with `SnapshotStreaming`.

A large snapshot is captured or received into a `Spool`, a buffer that spills to a temporary file.
The storage copies the snapshot from there, and serves all later reads. The core never reads the
file: it sees incoming chunks, and otherwise only passes around a `SnapshotData` handle.
"""

from asyncio import Future, get_running_loop
from collections.abc import Awaitable, Callable
from copy import copy
from functools import cache, partial

from msgspec.structs import replace

from consensual._host.logs import describe_error
from consensual._host.threads import own_threads
from consensual.raft.core.effects import Stored
from consensual.raft.core.events import SnapshotUnreadable
from consensual.raft.core.messages import InstallSnapshot
from consensual.raft.core.snapshot_data import SnapshotData, read_range, streamed_data
from consensual.raft.core.snapshot_transfer import UnreadChunk
from consensual.raft.core.state import State
from consensual.raft.errors import StorageCorrupted, StorageError
from consensual.raft.interfaces import Storage, streaming_of
from consensual.raft.large_state.spool import Spool

MAX_BACKLOG = 1 << 23
"""Maximum bytes of an incoming snapshot that are buffered in memory, waiting to be written."""

RETRY_DELAY = 1.0
"""Seconds to wait before reading more snapshot chunks after a read has failed.

An unreadable snapshot is replaced, so without the delay a faulty disk would keep the node busy
taking snapshots.
"""


class SnapshotStreams:
    """Does the disk I/O for the snapshots that a node sends and receives.

    is_recorded: the node's recorder needs whole snapshots, so nothing is streamed.
    send: sends a chunk that was read.
    on_unreadable: reports a chunk that could not be read.
    on_failure: stops the node.
    directory: where temporary files go; None if snapshots are kept in memory.
    """

    def __init__(
        self,
        storage: Storage,
        *,
        is_recorded: bool,
        send: Callable[[InstallSnapshot], None],
        on_unreadable: Callable[[SnapshotUnreadable], None],
        on_failure: Callable[[StorageError], None],
    ) -> None:
        self._storage = storage
        self._streaming = None if is_recorded else streaming_of(storage)
        self._send = send
        self._on_unreadable = on_unreadable
        self._on_failure = on_failure
        self.directory = None if self._streaming is None else self._streaming.spool_directory()
        self._unread: list[UnreadChunk] = []
        self._reading: Future[list[InstallSnapshot | SnapshotUnreadable]] | None = None
        self._flushing: Future[None] | None = None
        self._is_stopped = False

    def load(self) -> Stored | Awaitable[Stored | None] | None:
        """Load the stored data, leaving the snapshot on disk if it can be streamed."""
        return self._storage.load() if self._streaming is None else self._streaming.load_streamed()

    def stop(self) -> None:
        """Stop reading and sending snapshot chunks."""
        self._is_stopped = True

    def new_spool(self) -> Spool:
        """Return a buffer for the data of a snapshot."""
        return Spool(self.directory)

    async def adopt(self, backup: Stored) -> Stored:
        """Return the backup in a form that this node's storage accepts, without changing `backup`.

        File-backed data is read into memory if this node does not stream its snapshots.
        """
        if backup.snapshot is None or (source := streamed_data(backup.snapshot.data)) is None:
            return backup
        if self._streaming is None:
            data = await get_running_loop().run_in_executor(own_threads, bytes, source)
        else:
            data = copy(source).as_field()
        return replace(backup, snapshot=replace(backup.snapshot, data=data))

    def make_room(self, state: State) -> bool:
        """Start flushing received chunks to disk. Return whether another chunk fits."""
        incoming = state.incoming_snapshot
        if incoming is None or not isinstance(spool := incoming.buffer, Spool):
            return True
        if spool.backlog and self._flushing is None:
            self._flushing = get_running_loop().run_in_executor(own_threads, spool.flush)
            self._flushing.add_done_callback(self._end_flushing)
        return spool.backlog < MAX_BACKLOG

    def _end_flushing(self, flushing: 'Future[None]') -> None:
        self._flushing = None
        # Only a `StorageError` stops the node. After any other error, the flush is retried when the
        # next chunk arrives.
        if isinstance(error := flushing.exception(), StorageError):
            self._on_failure(error)

    def read_and_send(self, chunk: UnreadChunk) -> None:
        """Read a chunk's data in a thread, then send it. The core limits the chunks in flight."""
        self._unread.append(chunk)
        if self._reading is None:
            self._start_reading()

    def _start_reading(self) -> None:
        if self._is_stopped or not self._unread:
            self._reading = None
            return
        self._reading = get_running_loop().run_in_executor(own_threads, _read, [*self._unread])
        self._reading.add_done_callback(self._end_reading)

    def _end_reading(self, reading: 'Future[list[InstallSnapshot | SnapshotUnreadable]]') -> None:
        error = reading.exception()
        if self._is_stopped:
            return
        results = reading.result() if error is None else []
        del self._unread[: len(results)]
        if error is not None or any(isinstance(it, SnapshotUnreadable) for it in results):
            get_running_loop().call_later(RETRY_DELAY, self._start_reading)
        else:
            self._start_reading()
        for result in results:
            if isinstance(result, SnapshotUnreadable):
                self._on_unreadable(result)
            else:
                self._send(result)


def _read(chunks: list[UnreadChunk]) -> list[InstallSnapshot | SnapshotUnreadable]:
    @cache  # one stored piece serves eight messages, and each read may have to wait for an fsync
    def read_piece(source: SnapshotData, number: int) -> bytes:
        return source.read_chunk(number)

    results: list[InstallSnapshot | SnapshotUnreadable] = []
    for chunk in chunks:
        try:
            data = read_range(partial(read_piece, chunk.source), chunk.offset, chunk.end)
            results.append(chunk.complete(data))
        except StorageCorrupted:
            # Do not pass on the error's message: its advice is meant for a node that cannot start.
            results.append(SnapshotUnreadable(chunk.last_index, 'a chunk is damaged or missing'))
        except Exception as error:  # noqa: BLE001 - a user's storage may raise anything
            results.append(SnapshotUnreadable(chunk.last_index, describe_error(error)))
    return results
