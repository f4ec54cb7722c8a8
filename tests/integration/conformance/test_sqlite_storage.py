"""`SQLiteStorage` passes the conformance suite for storages, with real files."""

from functools import cached_property
from pathlib import Path

from consensual.raft import Storage
from consensual.storage import SQLiteStorage
from consensual.testing.conformance import StorageConformance


class TestSQLiteStorage(StorageConformance):
    """To simulate a crash, both files are copied at one moment, and `open` then uses the copies."""

    sequences = 15  # random sequences of writes; by default 100, which takes long with real files

    @cached_property
    def paths(self) -> dict[str, Path]:
        return {}

    def open(self, name: str) -> SQLiteStorage:
        return SQLiteStorage(self.paths.setdefault(name, self.directory / f'{name}.db'))

    def crash(self, storage: Storage, name: str) -> None:
        assert isinstance(storage, SQLiteStorage)
        source = self.paths[name]
        target = self.paths[name] = source.with_name(f'{source.stem}+.db')
        files = read_both(source)
        # Copy both files as they were at one moment: read again until nothing has changed. This
        # ends soon, because at most one write is in progress.
        while (now := read_both(source)) != files:
            files = now
        for suffix, content in files.items():
            Path(f'{target}{suffix}').write_bytes(content)


def read_both(path: Path) -> dict[str, bytes]:
    """Return the content of the write-ahead log and of the main file, by suffix."""
    return {suffix: Path(f'{path}{suffix}').read_bytes() for suffix in ('-wal', '')}
