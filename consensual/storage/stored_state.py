"""The state of a storage, held in memory and updated by each write.

`MemoryStorage` and the simulated disks of `consensual.testing` keep their data in it. This module
defines what a write changes; the storage decides when a write is durable.
"""

from collections.abc import Sequence
from copy import copy
from typing import Optional, Self

from consensual.raft import Entry, HardState, Snapshot
from consensual.raft.interfaces import Stored, Write
from consensual.storage.log_range import LogRange, erases_snapshot


class StoredState:
    """A hard state (term, vote and identity), a snapshot, and the entries from `first_index` on."""

    __slots__ = '_entries', '_log_range', 'hard_state', 'snapshot'

    def __init__(self) -> None:
        self.hard_state: Optional[HardState] = None
        self.snapshot: Optional[Snapshot] = None
        self._log_range = LogRange()
        self._entries: list[Entry] = []

    def __repr__(self) -> str:
        return f'StoredState({self.hard_state}, {len(self._entries)} from {self.first_index} on)'

    @property
    def first_index(self) -> int:
        """The index of the first entry in the log; if the log is empty, that of the next entry."""
        return self._log_range.first

    @property
    def entries(self) -> Sequence[Entry]:
        """The entries of the log. Do not change them."""
        return self._entries

    @property
    def last_index(self) -> int:
        """The index of the last entry in the log or in the snapshot; 0 if there is none."""
        last_covered = self.snapshot.index if self.snapshot is not None else 0
        return max(last_covered, self._log_range.end - 1)

    def stored(self) -> Optional[Stored]:
        """Return the whole state, as `Storage.load` does; None if nothing was written."""
        if self.hard_state is None:  # the first write always has a hard state
            return None
        return Stored(self.hard_state, [*self._entries], self.snapshot, self.first_index)

    def copy(self) -> Self:
        """Return a copy that later writes do not change."""
        copied = copy(self)
        copied._entries = [*self._entries]  # noqa: SLF001 - an object of the same class
        return copied

    def apply(self, write: Write) -> None:
        """Apply a write. Raises `InvariantViolated` if it would leave a gap in the log."""
        new_range = self._log_range.after(write)  # may raise, so call it before any change
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        if write.snapshot is not None:
            self.snapshot = write.snapshot
        elif self.snapshot is not None and erases_snapshot(write, self.snapshot.index):
            self.snapshot = None
        if write.first_index is not None:
            # Keep the entries before `write.first_index`. After a reset of the node there are none:
            # the log then begins at an earlier index than before.
            kept = max(0, write.first_index - self._log_range.first)
            del self._entries[kept:]
            self._entries.extend(write.entries)
        # Drop the entries before `new_range.first`, so that the list has as many as the new range.
        # Example: an installed snapshot replaces entries 1 to 20 by 501 to 503. The list has 23
        # entries at this point; keep the last 3.
        del self._entries[: len(self._entries) - (new_range.end - new_range.first)]
        self._log_range = new_range
