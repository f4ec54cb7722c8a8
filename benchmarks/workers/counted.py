"""A storage that counts writes, so that benchmarks need no private parts of the library."""

from collections.abc import Awaitable
from pathlib import Path

from consensual.raft import Stored, Write
from consensual.raft.core.log import payload_count
from consensual.storage import SQLiteStorage


class CountingStorage:
    """An `SQLiteStorage` that counts writes, commands and snapshots.

    Each write is one transaction and one sync.

    first, end: the log has the indexes from `first` up to, but not including, `end`.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.writes = self.commands = self.snapshots = 0
        self.first = self.end = 1
        self._storage = SQLiteStorage(path)

    @property
    def size(self) -> int:
        """Bytes of the file and its write-ahead log."""
        paths = self.path, self.path.with_name(f'{self.path.name}-wal')
        return sum(path.stat().st_size for path in paths if path.exists())

    def load(self) -> Awaitable[Stored | None]:
        return self._storage.load()

    def write(self, write: Write) -> Awaitable[None]:
        self.writes += 1
        self.commands += sum(payload_count(entry.payload) for entry in write.entries)
        self.snapshots += write.snapshot is not None
        if write.first_index is not None:
            self.first = min(self.first, write.first_index)
            self.end = write.first_index + len(write.entries)
        if write.log_start is not None:
            self.first = max(self.first, write.log_start)
            self.end = max(self.end, self.first)
        return self._storage.write(write)

    def stage(self, data: bytes) -> Awaitable[None]:
        return self._storage.stage(data)

    def close(self) -> Awaitable[None] | None:
        return self._storage.close()
