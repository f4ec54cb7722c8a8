"""The storage of a `Cluster` whose directory has files of its peers.

Either the nodes share that directory, or they were restarted with each other's addresses.
"""

from asyncio import get_running_loop
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

from consensual._host.threads import own_threads
from consensual.raft.errors import StorageCorrupted, StorageError
from consensual.raft.interfaces import SharesDirectory
from consensual.raft.records import Reconfiguration
from consensual.storage.sqlite.reader import Reader, open_read_only
from consensual.storage.sqlite.storage import SQLiteStorage


class StorageBesidePeers(SQLiteStorage, SharesDirectory):
    """A `SQLiteStorage` that can tell these two cases apart."""

    def __init__(self, path: Path, peer_files: Mapping[str, Path]) -> None:
        super().__init__(path)
        self.peer_files = {peer: file.absolute() for peer, file in peer_files.items()}

    async def is_stray(self, peer: str) -> bool:
        """See `SharesDirectory.is_stray`."""
        file = self.peer_files[peer]
        try:
            return await get_running_loop().run_in_executor(own_threads, _was_open, file)
        except (StorageCorrupted, UnicodeDecodeError):  # SQLite may quote a damaged schema
            return True
        except (StorageError, OSError):  # it is in use, gone or empty, or belongs to another user
            return False


def _was_open(file: Path) -> bool:
    """Return whether a file is from a cluster that has opened, so that it may have commands."""
    with closing(open_read_only(file)) as connection:
        reader = Reader(connection, file)
        reader.require_wal()
        _, first_index = reader.node() or (None, 1)
        is_forming = False
        for entry in reader.entries(first_index):
            if isinstance(entry.payload, Reconfiguration):
                if entry.payload.founding is None:
                    return True
                is_forming = True
        # A forming cluster has a snapshot, too, if it starts from a backup.
        return first_index > 1 and not is_forming
