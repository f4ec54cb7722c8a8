"""`recorded`: the states in which a kill or a power cut can leave the files of a database.

The files are copied before each SQL statement. Between two copies, SQLite may write several
pages. Typical states in between are computed from the copies.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct

from consensual.raft import Stored
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import FRAME, wal_of

PAGE = 4096
"""Bytes of a page of an SQLite file."""


class Files(Struct, frozen=True):
    """The content of a database's files at one moment.

    wal: the write-ahead log, or None if there is none.
    acknowledged: how many entries had been reported as durable.
    """

    main: bytes
    wal: bytes | None
    acknowledged: int

    def write(self, path: Path) -> Path:
        """Write the files to this path, replace earlier ones, and return the path."""
        path.with_name(f'{path.name}-shm').unlink(missing_ok=True)
        path.write_bytes(self.main)
        if self.wal is None:
            wal_of(path).unlink(missing_ok=True)
        else:
            wal_of(path).write_bytes(self.wal)
        return path


class Recorder:
    """Copies the files of a database before each SQL statement.

    acknowledged: how many entries are durable. The test updates it after each write.
    """

    def __init__(self, path: Path) -> None:
        self.acknowledged = 0
        self.copies: list[Files] = []
        self._path = path

    def copy(self, _: str = '') -> None:
        """Copy the files, unless they have not changed since the last copy."""
        wal = wal_of(self._path)
        main = self._path.read_bytes() if self._path.exists() else b''
        files = Files(main, wal.read_bytes() if wal.exists() else None, self.acknowledged)
        if not self.copies or files != self.copies[-1]:
            self.copies.append(files)

    def kill_points(self) -> Iterator[Files]:
        """Return each copy, and the states between it and the next one.

        SQLite changes the main file only while the write-ahead log contains the same pages, so
        only one of the two files is partly written. A power cut may keep only the pages that were
        written first, or only those that were written last.
        """
        for before, after in zip(self.copies, [*self.copies[1:], self.copies[-1]], strict=True):
            yield before
            for main in _between(before.main, after.main, range(PAGE, len(after.main), PAGE)):
                yield Files(main, before.wal, before.acknowledged)
            if before.wal and after.wal:
                for wal in _logs_between(before.wal, after.wal):
                    yield Files(before.main, wal, before.acknowledged)


def _between(before: bytes, after: bytes, ends: Iterable[int]) -> Iterator[bytes]:
    """Return the file with only the part of `after` before each end written, or only the rest."""
    for end in ends:
        for content in (after[:end] + before[end:], before[:end].ljust(end, b'\0') + after[end:]):
            if content not in (before, after):
                yield content


def _logs_between(before: bytes, after: bytes) -> Iterator[bytes]:
    """Return what a torn write can leave of a write-ahead log. SQLite syncs its header first."""
    start = 32  # the end of the header
    # SQLite may have begun to overwrite the log from its start, with a new header.
    restarted = after[:start] + before[start:]
    if restarted != before:
        yield restarted
    while start < len(after) and restarted[start : start + FRAME] == after[start : start + FRAME]:
        start += FRAME
    # The write is torn after the header of the first new frame, within its page, or after it.
    yield from _between(restarted, after, (start + 24, start + PAGE // 2, start + FRAME))


@contextmanager
def recorded(path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Recorder]:
    """Record the states of the files at this path while the block uses them."""
    recorder = Recorder(path)
    connect: Callable[..., sqlite3.Connection] = sqlite3.connect

    def connect_traced(*arguments: Any, **options: Any) -> sqlite3.Connection:
        connection = connect(*arguments, **options)
        connection.set_trace_callback(recorder.copy)
        return connection

    with monkeypatch.context() as patch:
        patch.setattr(sqlite3, 'connect', connect_traced)
        yield recorder
    recorder.copy()


def load(path: Path) -> Stored | None:
    """Return the data of a file, without an event loop."""
    with closing(Database(path)) as database:
        return database.load()
