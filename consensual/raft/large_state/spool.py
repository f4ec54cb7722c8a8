"""Keeps a large snapshot in a temporary file while it is captured or received, and reads it."""

import errno
from collections.abc import Iterable
from io import SEEK_CUR, SEEK_END, SEEK_SET, BufferedReader, BytesIO, RawIOBase
from pathlib import Path
from shutil import disk_usage
from tempfile import TemporaryFile
from threading import Lock
from typing import IO, Any, BinaryIO
from weakref import finalize
from zlib import crc32

from consensual._host.forked_job import Capture
from consensual._host.logs import get_logger
from consensual.raft.core.snapshot_data import (
    CHUNK_SIZE,
    STREAMED_SIZE,
    SnapshotData,
    streamed_data,
)
from consensual.raft.errors import StorageCorrupted

DISK_FACTOR, DISK_RESERVE = 1.3, 1 << 24
"""A spool must leave `DISK_FACTOR` times its size, plus `DISK_RESERVE` bytes, free on the disk.

The storage needs this space for its own copy of the snapshot, for the entries that arrive in the
meantime, and for its write-ahead log. The node stops if the storage runs out of space.
"""


class Spool:
    """A `SnapshotBuffer` whose data `flush` moves to a file. Another thread may call `flush`.

    The file has no name, so a crash leaves nothing behind. It is closed when this object and its
    data are no longer used. If the disk has no room for it, the data stays in memory.

    directory: where to create the file; None to keep all data in memory, as `bytes`.
    """

    def __init__(self, directory: Path | None = None) -> None:
        self._directory = directory
        # Each complete chunk, or its CRC-32 once it is in the file.
        self._chunks: list[bytes | int] = []
        self._rest = BytesIO()  # the bytes that are not split into chunks yet
        self._checksum = 0
        self._next_to_flush = 1  # chunk 0 stays in memory, so that `finish` does no I/O
        self._has_room = True
        self._file: IO[bytes] | None = None
        self._file_lock = Lock()

    def append(self, data: bytes) -> None:
        """Add bytes at the end, in memory."""
        self._checksum = crc32(data, self._checksum)
        self._rest.write(data)
        if self._directory is not None and self._rest.tell() >= STREAMED_SIZE:
            self._cut()

    def _cut(self) -> None:
        self._rest.seek(0)
        while len(chunk := self._rest.read(CHUNK_SIZE)) == CHUNK_SIZE:
            self._chunks.append(chunk)
        self._rest = BytesIO()
        self._rest.write(chunk)

    @property
    def backlog(self) -> int:
        """The number of bytes that `flush` would move to the file."""
        waiting = max(0, len(self._chunks) - self._next_to_flush)
        return waiting * CHUNK_SIZE if self._has_room else 0

    def flush(self) -> None:
        """Move the backlog to the file. This blocks."""
        with self._file_lock:
            try:
                while self._directory is not None and self.backlog:
                    self._write_chunk(self._directory)
            except OSError as error:
                self._has_room = False
                get_logger().warning(
                    'keeping a snapshot in memory, because a temporary copy cannot be written to '
                    '%s: %s',
                    self._directory,
                    error,
                )
                self._move_back_to_memory()

    def _write_chunk(self, directory: Path) -> None:
        if disk_usage(directory).free < DISK_FACTOR * len(self._chunks) * CHUNK_SIZE + DISK_RESERVE:
            raise OSError(errno.ENOSPC, 'not enough free space would be left')
        if self._file is None:
            self._file = TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115 - see below
            finalize(self, self._file.close).atexit = False  # a node may stop in an exit handler
        number = self._next_to_flush
        chunk = self._load(number)
        self._file.seek(number * CHUNK_SIZE)
        if self._file.write(chunk) != len(chunk):
            raise OSError(errno.ENOSPC, 'a write was incomplete')
        self._chunks[number] = crc32(chunk)
        self._next_to_flush += 1

    def _move_back_to_memory(self) -> None:
        for number in range(self._next_to_flush):
            self._chunks[number] = self._load(number)
        if self._file is not None:
            self._file.close()

    def _load(self, number: int) -> bytes:
        """Return a chunk. Call this with the lock held."""
        known = self._chunks[number]
        if isinstance(known, bytes):
            return known
        assert self._file is not None  # noqa: S101 - the chunk was written to it
        self._file.seek(number * CHUNK_SIZE)
        chunk = self._file.read(CHUNK_SIZE)
        if crc32(chunk) != known:
            raise StorageCorrupted(
                f'the temporary copy of a snapshot in {self._directory} fails its checksum: check '
                'the disk'
            )
        return chunk

    def _read_chunk(self, number: int) -> bytes:
        if isinstance(chunk := self._chunks[number], bytes):
            return chunk  # without waiting for a flush
        with self._file_lock:
            return self._load(number)

    def finish(self) -> bytes:
        """Return the value for `Snapshot.data`. Nothing may be added afterwards."""
        if not self._chunks:
            return self._rest.getvalue()
        self._cut()
        size = len(self._chunks) * CHUNK_SIZE + self._rest.tell()
        self._chunks.append(self._rest.getvalue())
        return SnapshotData(size, self._read_chunk).as_field()

    def collect(self, chunks: Iterable[bytes]) -> Capture:
        """Spool all the chunks, and return the finished data with its checksum. This blocks."""
        for chunk in chunks:
            self.append(chunk)
            if self.backlog:
                self.flush()
        return Capture(self.finish(), self._checksum)


class DataReader(RawIOBase):
    """Reads the value of `Snapshot.data` like a file.

    position: the offset of the next read. Unlike `tell` on a buffered file, this attribute can be
        read without waiting for a read in another thread.
    """

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.position = 0

    def buffered(self) -> BinaryIO:
        """Return a buffered wrapper of this reader, for reading lines efficiently."""
        is_in_memory = streamed_data(self._data) is None
        return BufferedReader(self) if is_in_memory else BufferedReader(self, CHUNK_SIZE)

    def readable(self) -> bool:
        """Return True."""
        return True

    def seekable(self) -> bool:
        """Return True."""
        return True

    def seek(self, offset: int, whence: int = SEEK_SET) -> int:
        """Set and return the position."""
        origins = {SEEK_SET: 0, SEEK_CUR: self.position, SEEK_END: len(self._data)}
        self.position = origins[whence] + offset
        return self.position

    def readinto(self, buffer: Any) -> int:
        """Read at most to the end of the current chunk; return the number of bytes."""
        size = min(len(buffer), CHUNK_SIZE - self.position % CHUNK_SIZE)
        data = self._data[self.position : self.position + size]
        buffer[: len(data)] = data
        self.position += len(data)
        return len(data)
