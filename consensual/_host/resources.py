"""Reads the limits and the memory of the host process."""

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from io import FileIO
from pathlib import Path
from typing import NamedTuple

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


class MemoryUse(NamedTuple):
    """How much memory this process may use.

    limit: the lowest of its limits, in bytes: those of the machine, its cgroup and the process.
    share: the largest share of a limit that it uses; 0 if that is not known (not Linux).
    """

    limit: int
    share: float


def measure_memory_use(root: Path = Path('/')) -> MemoryUse | None:
    """Return the limit of this process's memory, and its use; None if no limit is known.

    root: where `/proc` and `/sys` are.
    """
    if sys.platform == 'win32':
        return None
    import resource  # noqa: PLC0415 - not on every platform

    virtual = resident = data = 0
    with suppress(OSError, ValueError):  # see proc_pid_statm(5)
        fields = _read(f'{root}/proc/self/statm').split()
        virtual, resident, _, _, _, data, _ = (int(pages) * PAGE_SIZE for pages in fields)
    uses = [(limit, resident) for limit in _cgroup_limits(root)]
    with suppress(OSError, ValueError):
        uses.append((os.sysconf('SC_PHYS_PAGES') * PAGE_SIZE, resident))
    for kind, used in (resource.RLIMIT_AS, virtual), (resource.RLIMIT_DATA, data):
        if (limit := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
            uses.append((limit, used))
    uses = [(limit, used) for limit, used in uses if limit > 0]
    if not uses:
        return None
    return MemoryUse(min(limit for limit, _ in uses), max(used / limit for limit, used in uses))


def _cgroup_limits(root: Path) -> list[int]:
    """Return the memory limits of this process's cgroup and its ancestors; see cgroups(7).

    A container often sees its own cgroup as the root of the hierarchy, but has the host's path for
    it. The root is among the ancestors, so its limit is found, too.
    """
    try:
        lines = os.fsdecode(_read(f'{root}/proc/self/cgroup')).splitlines()
    except OSError:
        return []
    limits: list[int] = []
    for line in lines:  # such as '0::/system.slice/a.service', or '9:memory:/docker/1f' in v1
        controllers, _, path = line.partition(':')[2].partition(':')
        if controllers and 'memory' not in controllers.split(','):
            continue
        names = [f'{root}/sys/fs/cgroup/{controllers}', *filter(None, path.split('/'))]
        folders = ['/'.join(names[:depth]) for depth in range(len(names), 0, -1)]
        limits += _limits_of_v1(folders) if controllers else _limits_of_v2(folders)
    return limits


def _limits_of_v1(folders: list[str]) -> Iterator[int]:
    """Yield the limits of a cgroup and its ancestors, whose folders are given innermost first.

    A container does not see the folders of its ancestors. ECS has the limit of a task there.
    """
    for folder in folders:
        with suppress(OSError, ValueError):
            yield int(_read(f'{folder}/memory.limit_in_bytes'))
        with suppress(OSError, ValueError):
            _, _, rest = _read(f'{folder}/memory.stat').partition(b'hierarchical_memory_limit ')
            yield int(rest.partition(b'\n')[0])
            return  # that is the lowest limit of all ancestors


def _limits_of_v2(folders: list[str]) -> Iterator[int]:
    """Yield the limits of these cgroups: beyond them, the kernel kills or throttles a process."""
    for folder in folders:
        for name in 'memory.max', 'memory.high':
            with suppress(OSError, ValueError):  # there is no such file, or it says 'max'
                yield int(_read(f'{folder}/{name}'))


def _read(path: str) -> bytes:
    """Return a file's content. Each start of a node does this, and `pathlib` is much slower."""
    with FileIO(path) as file:
        return file.readall()


def file_size_limit() -> int:
    """Return the size in bytes that a file of this process may have; -1 for no limit."""
    if sys.platform == 'win32':
        return -1
    import resource  # noqa: PLC0415 - not on every platform

    limit = resource.getrlimit(resource.RLIMIT_FSIZE)[0]
    return -1 if limit == resource.RLIM_INFINITY else limit
