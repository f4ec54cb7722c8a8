"""Identifies the host's time zone data, an update of which can change what a replay computes."""

import zoneinfo
from collections.abc import Iterator
from contextlib import suppress
from hashlib import blake2b
from importlib.util import find_spec
from pathlib import Path

_SUMMARIES = 'tzdata.zi', '+VERSION'
"""The files that change with each release of the data. macOS has only the second one."""


def hash_zone_data() -> str:
    """Return a hash of all directories in which `zoneinfo` looks for a zone."""
    digest = blake2b(digest_size=3)
    for directory in _find_directories():
        with suppress(OSError):
            summaries = [directory / name for name in _SUMMARIES if (directory / name).is_file()]
            for path in summaries or sorted(directory.rglob('*')):
                with suppress(OSError):  # such as a subdirectory
                    digest.update(path.read_bytes())
    return digest.hexdigest()


def _find_directories() -> Iterator[Path]:
    yield from map(Path, zoneinfo.TZPATH)
    with suppress(ValueError):  # the host has put a stub into `sys.modules`
        if (package := find_spec('tzdata')) is not None:
            yield from (Path(it, 'zoneinfo') for it in package.submodule_search_locations or ())
