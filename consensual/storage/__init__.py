"""Storage backends, which keep the data that a node needs after a restart.

`SQLiteStorage` is imported on first access, so `MemoryStorage` also works without SQLite.
"""

from typing import TYPE_CHECKING, Any

from consensual.storage.memory import MemoryStorage

if TYPE_CHECKING:
    from consensual.storage.sqlite.storage import SQLiteStorage

__all__ = ['MemoryStorage', 'SQLiteStorage']


def __getattr__(name: str) -> Any:
    """Import `SQLiteStorage`. Python calls this for names that the module does not have yet."""
    if name == 'SQLiteStorage':
        from consensual.storage.sqlite.storage import SQLiteStorage  # noqa: PLC0415 - needs SQLite

        return SQLiteStorage
    raise AttributeError(f'module {__name__!r} has no attribute {name!r}')
