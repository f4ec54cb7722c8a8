"""A custom storage: appends each write to a file, as a line of JSON with a checksum.

Not for production: the file only grows, and its directory is never synced. See lines_node.py.
"""

import asyncio
import fcntl
import os
import sys
from contextlib import ExitStack
from pathlib import Path
from zlib import crc32

import msgspec

from consensual.raft import Stored, Write
from consensual.raft.errors import StorageCorrupted, StorageLocked
from consensual.storage import MemoryStorage


class LinesStorage:
    def __init__(self, path: Path) -> None:
        self._path, self._opened = path, ExitStack()

    def load(self) -> Stored | None:
        """Lock the file, and apply all writes in it to a storage in memory."""
        with ExitStack() as stack:  # after an error, it closes the file, which unlocks it
            file = stack.enter_context(self._path.open('a+b'))
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise StorageLocked(f'{self._path} is in use by another node') from None
            memory, end = MemoryStorage(), file.seek(0)
            for line in file:
                if not line.endswith(b'\n'):
                    break  # the last line was cut off by a crash, so it was never acknowledged
                checksum, _, text = line.partition(b' ')
                if checksum != b'%08x' % crc32(text):
                    raise StorageCorrupted(f'{self._path} is damaged at byte {end}')
                memory.write(msgspec.json.decode(text, type=Write))
                end += len(line)
            file.truncate(end)
            self._file, self._opened = file, stack.pop_all()
        return memory.load()

    async def write(self, write: Write) -> None:
        text = msgspec.json.encode(write) + b'\n'
        await asyncio.to_thread(self._append, b'%08x ' % crc32(text) + text)

    def _append(self, line: bytes) -> None:
        self._file.write(line)
        self._file.flush()
        if sys.platform == 'darwin':  # there, fsync leaves the data in the cache of the drive
            fcntl.fcntl(self._file, fcntl.F_FULLFSYNC)
        else:
            os.fsync(self._file.fileno())

    def close(self) -> None:
        self._opened.close()
