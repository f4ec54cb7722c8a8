"""`maintenance/snapshot`: sends a backup file, the same as `consensual backup` writes.

The backup is an SQLite file, so etcd itself cannot restore it. Clients of etcd expect whole pages
of a database, followed by their SHA-256. SQLite ignores these 32 extra bytes at the end of a file.
"""

from asyncio import Task, create_task, get_running_loop, wait
from base64 import b64encode
from collections.abc import AsyncIterator
from hashlib import file_digest
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from consensual import raft
from consensual._host.logs import SafeLogger
from consensual._host.threads import own_threads
from consensual._net.route_limits import reserve_backup
from consensual.etcd.errors import UNKNOWN, EtcdError
from consensual.etcd.responses import without_defaults
from consensual.etcd.streams import Send
from consensual.raft import Stored
from consensual.raft.large_state.spool import Spool
from consensual.raft.records import chunks_of

CHUNK_SIZE = 1 << 15
"""Bytes of the file in each message. `RouteLimits` never rejects a message this small."""


class BackupFiles:
    """Sends the backups of one node, one at a time; see `reserve_backup`."""

    def __init__(self, node: 'raft.Node') -> None:
        self._node = node
        self._making: Task[tuple[bytes, bytes]] | None = None

    def close(self) -> None:
        """Cancel the backup that is being made, if there is one."""
        if self._making is not None:
            self._making.cancel()

    async def serve(self, _: AsyncIterator[Any], send: Send) -> None:
        """Send a backup; see `Stream`.

        Raises `Overloaded` if another backup is in progress, and any error from
        `Operations.back_up`.
        """
        release = reserve_backup(self._node)
        self._making = making = create_task(self._make())
        making.add_done_callback(self._handle_end)
        try:
            # On Python 3.14, `shield` would log an error that `_handle_end` reports, too.
            await wait([making])
            data, checksum = making.result()
            loop, chunks, remaining = get_running_loop(), chunks_of(data), len(data)
            while chunk := await loop.run_in_executor(own_threads, next, chunks, b''):
                for start in range(0, len(chunk), CHUNK_SIZE):
                    remaining = max(remaining - CHUNK_SIZE, 0)
                    await send(_fields(chunk[start : start + CHUNK_SIZE], remaining))
            await send(_fields(checksum, 0))
        finally:
            # The thread continues if the client disconnects. So the task is not cancelled, and
            # other backups are rejected until it has ended, too.
            making.add_done_callback(lambda _: release())

    async def _make(self) -> tuple[bytes, bytes]:
        backup = await self._node.operations.back_up(streamed=True)
        return await get_running_loop().run_in_executor(own_threads, _file_of, backup)

    def _handle_end(self, task: 'Task[tuple[bytes, bytes]]') -> None:
        self._making = None
        if not task.cancelled() and (error := task.exception()) is not None:
            SafeLogger(self._node.logger).warning(
                'cannot make a backup for a client of etcd: %s', error
            )


def _file_of(backup: Stored) -> tuple[bytes, bytes]:
    """Return a backup file's content (spooled like `Snapshot.data`) and SHA-256. This blocks."""
    from consensual.storage.backup import write_backup  # noqa: PLC0415 - SQLite may be missing

    try:
        with TemporaryDirectory(prefix='consensual-') as directory:
            path = Path(directory) / 'backup.db'
            write_backup(path, backup)
            with path.open('rb') as file:
                checksum = file_digest(file, 'sha256').digest()
                file.seek(0)
                # A spool has no name, so nothing is left if the node is killed during the transfer.
                spool = Spool(Path(directory).parent)
                data = spool.collect(iter(lambda: file.read(CHUNK_SIZE), b'')).data
    except OSError as error:
        raise EtcdError(
            UNKNOWN,
            f'etcdserver: cannot write a temporary file: {error}; set TMPDIR for the node, or run '
            '`consensual backup`',
        ) from error
    return data, checksum


def _fields(data: bytes, remaining: int) -> dict[str, Any]:
    return without_defaults({'remaining_bytes': str(remaining), 'blob': b64encode(data).decode()})
