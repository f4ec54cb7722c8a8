"""Finds out whether the system has written a part of a file to the disk, or keeps it in memory.

It uses the system call `cachestat` of Linux 6.5 or later. Other systems do not tell.
"""

import ctypes
import os
import sys
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

_NUMBER = 451
"""The number of the system call `cachestat`."""


class _Range(ctypes.Structure):
    """`struct cachestat_range` of `linux/mman.h`."""

    _fields_ = (('offset', ctypes.c_uint64), ('length', ctypes.c_uint64))


class _Pages(ctypes.Structure):
    """`struct cachestat` of `linux/mman.h`: numbers of pages."""

    _fields_ = (
        ('cached', ctypes.c_uint64),
        ('dirty', ctypes.c_uint64),
        ('in_writeback', ctypes.c_uint64),
        ('evicted', ctypes.c_uint64),
        ('recently_evicted', ctypes.c_uint64),
    )


def is_on_disk(path: Path, offset: int, length: int) -> bool:
    """Return whether these bytes of a file would survive a power failure.

    The result is right only if `can_tell` returns True for the directory.
    """
    with path.open('rb') as file:
        return not _is_only_in_memory(file, offset, length)


def can_tell(directory: Path) -> bool:
    """Return whether `is_on_disk` works for the files in this directory.

    It does not work without `cachestat`, or on a file system in memory, such as tmpfs.
    """
    with TemporaryFile(dir=directory) as file:
        file.write(b'only in memory')
        file.flush()
        was_in_memory = _is_only_in_memory(file, 0, 1)
        os.fsync(file.fileno())
        return was_in_memory and not _is_only_in_memory(file, 0, 1)


def _is_only_in_memory(file: Any, offset: int, length: int) -> bool:
    """Return whether some of the bytes must still be written to the disk. False if unknown."""
    if sys.platform != 'linux':  # elsewhere, the number means another system call
        return False
    pages = _Pages()
    requested = _Range(offset, length)
    call = ctypes.CDLL(None).syscall
    if call(_NUMBER, file.fileno(), ctypes.byref(requested), ctypes.byref(pages), 0) != 0:
        return False
    return bool(pages.dirty + pages.in_writeback)
