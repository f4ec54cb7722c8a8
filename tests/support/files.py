"""Lists the files that a node has left, with every build of SQLite."""

import sqlite3
from contextlib import closing
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory


def names_in(folder: Path, pattern: str = '*') -> list[str]:
    """Return the sorted names of the files in a folder.

    Apple's SQLite empties a write-ahead log instead of deleting it. With such a build, an empty log
    and its shared memory file are left out.
    """
    names = {path.name for path in folder.glob(pattern)}
    if keeps_logs():
        for log in folder.glob('*-wal'):
            if not log.stat().st_size:
                names -= {log.name, f'{log.name.removesuffix("-wal")}-shm'}
    return sorted(names)


@cache
def keeps_logs() -> bool:
    """Return whether this build of SQLite leaves the write-ahead log of a closed database."""
    with TemporaryDirectory() as folder:
        with closing(sqlite3.connect(Path(folder, 'probe.db'))) as connection:
            connection.executescript('PRAGMA journal_mode = WAL; CREATE TABLE probe (value)')
        return Path(folder, 'probe.db-wal').exists()
