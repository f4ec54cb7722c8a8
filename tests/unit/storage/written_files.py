"""The file that a node leaves after a clean stop."""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from consensual.raft import Write
from consensual.storage.sqlite.writer import Database


def write_all(path: Path, writes: Sequence[Write]) -> Path:
    """Open the file, carry out the writes, and close it. Return the path."""
    with closing(Database(path)) as database:
        database.load()
        for write in writes:
            database.write(write)
    return path
