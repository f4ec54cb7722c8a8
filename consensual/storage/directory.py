"""Finds the file of a node in a data directory, for `Cluster` and `consensual serve`."""

from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path

from yarl import URL

from consensual.raft.errors import StorageError
from consensual.raft.validation import id_of


def file_name(url: URL) -> str:
    """Return the name that a `Cluster` with that URL gives to its file."""
    return url.authority.replace(':', '-').replace('[', '').replace(']', '') + '.db'


def find_assigned(files: Iterable[Path], url: URL) -> Path | None:
    """Return the file that belongs to a node although it has another name; None if none does.

    Such a file was assigned to the node by `consensual storage readdress`, or made by `serve`.
    A backup does not count: it must stay as it is.
    """
    from consensual.storage.sqlite.reader import Reader, open_read_only  # noqa: PLC0415 - needs SQLite

    for file in sorted(files):
        # A file that is in use or damaged, or is that of another application, is skipped.
        with suppress(StorageError, OSError), closing(open_read_only(file)) as connection:
            reader = Reader(connection, file)
            hard_state, first_index = reader.node() or (None, 1)
            if (
                hard_state is not None
                and hard_state.node_id == id_of(url)
                and (hard_state.is_attached or next(reader.entries(first_index), None) is not None)
            ):
                return file
    return None
