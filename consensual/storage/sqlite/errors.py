"""Turns errors of SQLite and the operating system into storage errors that say what to do.

Does not open, read or write a storage.
"""

import errno
import os
import sqlite3
import tempfile
from pathlib import Path

from consensual._host.resources import file_size_limit
from consensual._host.shell import quote_path
from consensual.raft.errors import (
    StorageCorrupted,
    StorageError,
    StorageFailed,
    StorageFull,
    StorageLocked,
)
from consensual.storage.sqlite.files import is_directory, is_file, target_of, wal_of

_NO_SPACE = {errno.ENOSPC, errno.EFBIG, getattr(errno, 'EDQUOT', errno.ENOSPC)}
"""The error numbers of a full disk, of the file size limit, and of a quota (not on Windows)."""

_PROBE = bytes(1 << 16)
"""Data that `_has_space` writes to a temporary file."""


def remedy(path: Path) -> str:
    """Return the advice for an operator whose node cannot start with its files.

    path: the path of the database.

    The advice never deletes a file: it may hold the only copy of an acknowledged write.
    """
    return (
        "do not delete any of a node's files. If this is only a copy, such as a backup, make a new "
        'one. Otherwise, if a majority of the members is running, run `consensual storage discard '
        f'{quote_path(path)} --node URL` with the URL of one of them: it moves the files '
        'aside only if a majority has all the data without this node. If no majority is running, '
        'or the command refuses, see "Disaster recovery" in the manual'
    )


def corrupted(
    path: Path, record: str, problem: str, *, is_in_wal: bool = False
) -> StorageCorrupted:
    """Return the error for a damaged file.

    record, problem: subject and predicate of a sentence, such as 'log entry 6', 'is missing'.
    is_in_wal: the damage is in the write-ahead log of the database at `path`.
    """
    file = wal_of(path) if is_in_wal else path
    return StorageCorrupted(f'{file}: {record} {problem}; {remedy(path)}')


def missing_wal(path: Path) -> StorageCorrupted:
    """Return the error for a database that needs its write-ahead log, if that log is missing."""
    path = target_of(path)  # the operator must put the log there, not beside a link
    return StorageCorrupted(
        f'{path}: the write-ahead log is missing, and it may hold the only copy of the latest '
        f'writes. If {wal_of(path).name} was moved, move that same file back; do not use one from '
        f'a backup. Otherwise {remedy(path)}'
    )


def locked(path: Path) -> StorageLocked:
    """Return the error for a file that another node or process has open."""
    return StorageLocked(
        f'{path} is in use by a node, or by a process that reads it: give each node its own '
        'storage, and stop any other process that is using the file'
    )


def is_damage(error: sqlite3.Error) -> bool:
    """Return whether a query failed because the file is damaged."""
    # 0: Python raised the error itself, because a text is not valid UTF-8.
    # SQLITE_ERROR: a table or a column is missing.
    code = _primary_code(error)
    return code in (0, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def to_storage_error(error: Exception, path: Path, doing: str) -> StorageError:
    """Convert any error of an operation on the file to the `StorageError` that the caller raises.

    doing: the operation that failed, as it is written before the path: 'opening', 'writing to'.
    """
    if isinstance(error, StorageError):
        return error
    if _is_refused_write(error) and _is_read_only(path.parent):
        return StorageFailed(
            f'{doing} {path} failed, because its file system is read-only: mount the volume '
            'read-write. If the kernel has remounted it after an error, check the disk first'
        )
    if not isinstance(error, sqlite3.Error):
        return _other_error(error, path, doing)
    match _primary_code(error):
        case sqlite3.SQLITE_BUSY | sqlite3.SQLITE_LOCKED:
            return locked(path)
        case sqlite3.SQLITE_FULL:
            return _full(path, doing, error)
        case sqlite3.SQLITE_NOTADB:
            return StorageCorrupted(
                f'{path} is not an SQLite file, or its header is damaged. If it belongs to a node, '
                f'{remedy(path)}'
            )
        case sqlite3.SQLITE_CORRUPT:
            return corrupted(path, 'the file', f'is malformed ({error})')
        case sqlite3.SQLITE_CANTOPEN:
            return StorageFailed(f'{path} cannot be opened: {_why_not_opened(path)}')
        case sqlite3.SQLITE_IOERR if not _has_space(path):
            return _full(path, doing, error)
    name = getattr(error, 'sqlite_errorname', type(error).__name__)
    return StorageFailed(f'{doing} {path} failed: {error} ({name})')


def _is_refused_write(error: Exception) -> bool:
    """Return whether a read-only file system could have caused the error.

    SQLite has no specific code for this cause, so the caller must check the file system.
    """
    if isinstance(error, sqlite3.Error):
        codes = sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY
        return _primary_code(error) in codes
    return isinstance(error, OSError) and error.errno == errno.EROFS


def _is_read_only(directory: Path) -> bool:
    try:
        return hasattr(os, 'statvfs') and bool(os.statvfs(directory).f_flag & os.ST_RDONLY)
    except OSError:
        return False


def _other_error(error: Exception, path: Path, doing: str) -> StorageError:
    """Convert an error that does not come from SQLite to a `StorageError`."""
    if isinstance(error, OSError) and error.errno in _NO_SPACE:
        return _full(path, doing, error)
    if isinstance(error, FileNotFoundError | NotADirectoryError | PermissionError):
        return StorageFailed(f'{path} cannot be opened: {_why_not_opened(path)}')
    return StorageFailed(f'{doing} {path} failed: {error!r}')


def _full(path: Path, doing: str, error: Exception) -> StorageFull:
    return StorageFull(
        f'{doing} {path} failed: no space left ({error}). All acknowledged writes are kept. Free '
        'some space, or raise the quota or the file size limit; then start the node again'
    )


def _primary_code(error: sqlite3.Error) -> int:
    """Return the primary result code, the low byte of an extended one; 0 if there is none."""
    return int(getattr(error, 'sqlite_errorcode', 0)) & 0xFF


def _why_not_opened(path: Path) -> str:
    """Return why SQLite could not open the file, and what to do."""
    advice = 'check that this process may read and write the file and its directory'
    try:
        if is_directory(path):
            return 'it is a directory; give the path of a file in it'
        if not is_directory(path.parent):
            return f'the directory {path.parent} does not exist; create it first'
        # Do not open the file to test access: closing it would release this process's locks on it.
        if is_file(path) and not os.access(path, os.R_OK):
            return f'{os.strerror(errno.EACCES)}; {advice}'
    except OSError as error:
        return f'{error.strerror}; {advice}'
    return advice


def _has_space(path: Path) -> bool:
    """Return whether the disk, the quota and the file size limit allow for more data.

    Needed because SQLite gives no reason for its I/O error when a quota or a size limit is reached.
    """
    try:
        with tempfile.TemporaryFile(dir=path.parent) as probe:
            probe.write(_PROBE)
            probe.flush()
    except OSError as error:
        return error.errno not in _NO_SPACE
    # The size limit applies to each file by itself, so the small temporary file does not reach it.
    limit = file_size_limit()
    sizes = _size(path), _size(wal_of(path))
    return limit < 0 or all(size + len(_PROBE) <= limit for size in sizes)


def _size(path: Path) -> int:
    """Return the size of a file in bytes; 0 if it does not exist."""
    try:
        return path.stat().st_size
    except OSError:
        return 0
