"""The paths of the files that SQLite keeps for a database. Importing this does not need SQLite."""

import os
from pathlib import Path


def target_of(path: Path) -> Path:
    """Return the path after which SQLite names the other files of a database.

    That is the target if the path is a symbolic link, even if the target does not exist. SQLite has
    done so since version 3.10, and this package needs 3.24. On Windows, it uses the link itself.

    Any other path is returned unchanged, so that messages show it as the user wrote it. A link to
    one of its folders makes no difference: it leads to the other files, too.
    """
    # The methods of `Path` would raise errors, for a folder without access and for a loop of links.
    is_followed = os.name == 'posix' and os.path.islink(path)  # noqa: PTH114
    return Path(os.path.realpath(path)) if is_followed else path


def wal_of(path: Path) -> Path:
    """Return the path of the write-ahead log, which exists while a node runs, and after a kill."""
    return Path(f'{target_of(path)}-wal')


def shared_memory_of(path: Path) -> Path:
    """Return the path of SQLite's shared memory file. Programs that read the file create it."""
    return Path(f'{target_of(path)}-shm')
