"""A storage in memory. Tests can control when its writes become durable.

Implements the driver's `Storage` interface. Contains no Raft logic.
"""

from collections.abc import Awaitable, Callable
from typing import Optional

from consensual._compat import with_old_names
from consensual.raft.errors import StorageLocked
from consensual.raft.interfaces import Stored, Write
from consensual.storage.stored_state import StoredState

DurableAfter = Callable[[], Awaitable[None]]


@with_old_names
class MemoryStorage:
    """Keeps a node's data in memory. The data survive `Node.stop`, but not the end of the process.

    durable_after: a function that is called for each write and returns an awaitable. The write is
        durable when the awaitable is done, and fails if the awaitable raises an error. Tests use
        this to delay writes, or to make them fail. Default: each write is durable at once.
    """

    @with_old_names
    def __init__(self, *, durable_after: Optional[DurableAfter] = None) -> None:
        self._durable_after = durable_after
        self._state = StoredState()
        self._is_in_use = False

    def __repr__(self) -> str:
        return f'MemoryStorage({len(self._state.entries)} entries)'

    def load(self) -> Optional[Stored]:
        """Open the storage and return its durable data; None if nothing was written.

        Raises `StorageLocked` if a node is using it.
        """
        if self._is_in_use:
            raise StorageLocked(f'{self!r} is in use by a node: give each node its own storage')
        self._is_in_use = True
        return self._state.stored()

    def write(self, write: Write) -> Optional[Awaitable[None]]:
        """Apply the write now; with `durable_after`, return an awaitable that applies it later."""
        if self._durable_after is not None:
            return self._apply_after(self._durable_after(), write)
        self._state.apply(write)
        return None

    def close(self) -> None:
        """Close the storage, so that another node can load it."""
        self._is_in_use = False

    def copy_after_crash(self) -> 'MemoryStorage':
        """Return a copy with the data that are durable now, as after a crash at this moment."""
        copy = MemoryStorage(durable_after=self._durable_after)
        copy._state = self._state.copy()
        return copy

    async def _apply_after(self, delay: Awaitable[None], write: Write) -> None:
        await delay
        self._state.apply(write)
