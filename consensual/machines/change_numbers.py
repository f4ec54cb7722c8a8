"""An index of a key-value store's `history` by key, to find the changes of a few keys quickly."""

from bisect import bisect_left
from itertools import islice
from typing import Optional

from consensual.machines.sorted_keys import SortedKeys


class ChangeNumbers:
    """The numbers of the changes of each key.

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

    def find(
        self, history: list[str], first: int, low: str, high: Optional[str]
    ) -> Optional[list[int]]:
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
