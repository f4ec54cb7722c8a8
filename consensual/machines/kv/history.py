"""The latest changes of a key-value store, for watches and for reads of earlier revisions.

See `store` for the terms "revision" and "record".
"""

from bisect import bisect_left, bisect_right
from collections.abc import Mapping
from itertools import islice
from typing import Any, NamedTuple

from consensual.raft.sorted_keys import SortedKeys


class ChangeNumbers:
    """An index of the history by key, to find the changes of a few keys quickly.

    The history is a list with the key of each change, from which the oldest are dropped. The number
    of a change is its position in the list plus the number of changes that were dropped before.

    The index is built lazily: `find` first adds the changes since its last call. So a write costs
    nothing here, and the index needs no memory unless a watcher is behind.

    `_first`: the number of the first change in the list. `_end`: of the first one not yet indexed.
    """

    __slots__ = '_end', '_first', '_keys', '_numbers'

    def __init__(self) -> None:
        self._first = self._end = 0
        self._numbers: dict[str, list[int]] = {}
        self._keys = SortedKeys[str]()

    def find(self, history: list[str], first: int, low: str, high: str | None) -> list[int] | None:
        """Return the positions of the changes of some keys in the history, in order.

        first: the position from which on the changes are wanted.
        low, high: the keys, as for `SortedKeys.between`.

        Returns None if the range has so many keys that a scan of the history is at least as quick.
        """
        for key in history[self._end - self._first :]:  # the changes since the last call
            if key in self._numbers:
                self._numbers[key].append(self._end)
            else:
                self._numbers[key] = [self._end]
                self._keys.add(key)
            self._end += 1
        limit = len(history) - first
        keys = [*islice(self._keys.between(low, high), limit)]
        if len(keys) == limit:
            return None
        positions = []
        for key in keys:
            numbers = self._numbers[key]
            start = bisect_left(numbers, self._first + first)
            positions += [number - self._first for number in numbers[start:]]
        return sorted(positions)

    def drop(self, keys: list[str]) -> None:
        """Forget the oldest changes. `keys` has the key of each change that the history drops."""
        for key in keys[: self._end - self._first]:
            numbers = self._numbers[key]
            del numbers[0]
            if not numbers:
                del self._numbers[key]
                self._keys.remove(key)
        self._first += len(keys)
        self._end = max(self._end, self._first)


HISTORY_LENGTH, HISTORY_SIZE = 10_000, 1 << 24
"""The history keeps the latest `HISTORY_LENGTH` changes, or fewer if they exceed `HISTORY_SIZE`.

The size is the number of characters of the changed keys and of their previous records.
"""

TRIMMED = 1000
"""Number of changes that are dropped together when there are too many."""

FEW = 100
"""Up to this many changes are scanned one by one. More are looked up in `ChangeNumbers`."""


class Change(NamedTuple):
    """One change of one key. `before` and `after` are its records as text; None if it is absent."""

    revision: int
    key: str
    before: str | None
    after: str | None


class ChangeHistory:
    """Changes in the order of their revisions.

    Each change has an item in each of three lists. With one list of tuples, snapshots would take
    five times as long, and writes under load would take a third longer.

    compacted_revision: changes before this revision were dropped; 0 if none were.
    """

    __slots__ = '_befores', '_keys', '_numbers', '_revisions', '_size', 'compacted_revision'

    def __init__(self, compacted_revision: int = 0) -> None:
        self.compacted_revision = compacted_revision
        self._revisions: list[int] = []
        self._keys: list[str] = []
        # The record before each change, or None. The record after a change is not stored: it is the
        # record before the next change of the same key, or else the key's present record.
        self._befores: list[str | None] = []
        self._size = 0
        self._numbers = ChangeNumbers()  # not in snapshots: each node makes its own

    def add(self, revision: int, key: str, before: str | None) -> None:
        """Add a change of a key, with the record that it had before."""
        self._revisions.append(revision)
        self._keys.append(key)
        self._befores.append(before)
        self._size += len(key) + len(before or '')

    @property
    def is_too_long(self) -> bool:
        """Whether `trim` has something to do."""
        return len(self._keys) > HISTORY_LENGTH + TRIMMED or self._size > HISTORY_SIZE

    def trim(self) -> None:
        """Drop the oldest changes if there are too many. A revision is dropped as a whole."""
        if len(self._keys) > HISTORY_LENGTH:
            self.compact(self._revisions[-HISTORY_LENGTH - 1] + 1)
        while self._size > HISTORY_SIZE:
            self.compact(self._revisions[0] + 1)

    def compact(self, revision: int) -> None:
        """Drop the changes before that revision."""
        self.compacted_revision = revision
        dropped = bisect_left(self._revisions, revision)
        self._size -= _total_size(self._keys[:dropped], self._befores[:dropped])
        self._numbers.drop(self._keys[:dropped])
        del self._revisions[:dropped], self._keys[:dropped], self._befores[:dropped]

    def changes_after(
        self, revision: int, records: Mapping[str, str], low: str = '', high: str | None = None
    ) -> list[Change]:
        """Return the changes of a range of keys after a revision, in order.

        revision: the history must still have all changes after this revision.
        records: the present records.
        low, high: the range, as for `Store.keys`.
        """
        changes = []
        later: dict[str, str | None] = {}  # the record before the next change of each key
        first = bisect_right(self._revisions, revision)
        for position in reversed(self._find(first, low, high)):
            key, before = self._keys[position], self._befores[position]
            after = later[key] if key in later else records.get(key)
            changes.append(Change(self._revisions[position], key, before, after))
            later[key] = before
        changes.reverse()
        return changes

    def count_after(self, revision: int) -> int:
        """Return the number of all changes after a revision."""
        return len(self._revisions) - bisect_right(self._revisions, revision)

    def _find(self, first: int, low: str, high: str | None) -> list[int]:
        """Return the list positions, from `first` on, of the changes of a range of keys."""
        is_everything = not low and high is None
        if len(self._keys) - first > FEW and not is_everything:
            found = self._numbers.find(self._keys, first, low, high)
            if found is not None:
                return found
        return [
            position
            for position in range(first, len(self._keys))
            if low <= self._keys[position] and (high is None or self._keys[position] < high)
        ]

    def snapshot(self) -> list[Any]:
        """Return a copy as JSON types."""
        return [self.compacted_revision, [*self._revisions], [*self._keys], [*self._befores]]

    @classmethod
    def restore(cls, value: Any) -> 'ChangeHistory':
        """Return the history of a snapshot."""
        history = cls(value[0])
        history._revisions, history._keys, history._befores = map(list, value[1:])
        history._size = _total_size(history._keys, history._befores)
        return history


def _total_size(keys: list[str], befores: list[str | None]) -> int:
    return sum(map(len, keys)) + sum(len(before) for before in befores if before is not None)
