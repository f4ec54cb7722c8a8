"""Reads the limits and the memory of the host process."""

import os
import sys
from contextlib import suppress
from pathlib import Path

DESCRIPTOR_LIMIT = 1 << 16
"""Number of file descriptors that is assumed if the system allows more, or does not tell."""

PAGE_SIZE = 4096 if not hasattr(os, 'sysconf') else os.sysconf('SC_PAGE_SIZE')
"""Bytes in a page of memory."""


def count_descriptors() -> int:
    """Return how many files and sockets this process may open."""
    try:
        import resource  # noqa: PLC0415 - missing on Windows
    except ImportError:
        return DESCRIPTOR_LIMIT
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return DESCRIPTOR_LIMIT if limit == resource.RLIM_INFINITY else min(limit, DESCRIPTOR_LIMIT)


def measure_memory() -> int | None:
    """Return the resident memory of this process in bytes; None if this is not Linux."""
    with suppress(OSError, ValueError, IndexError):
        pages = int(Path('/proc/self/statm').read_text(encoding='ascii').split()[1])
        return pages * PAGE_SIZE
    return None


def file_size_limit() -> int:
    """Return the size in bytes that a file of this process may have; -1 for no limit."""
    if sys.platform == 'win32':
        return -1
    import resource  # noqa: PLC0415 - not on every platform

    limit = resource.getrlimit(resource.RLIMIT_FSIZE)[0]
    return -1 if limit == resource.RLIM_INFINITY else limit
