"""An index of watchers by their ranges of keys, to find the watchers of a changed key quickly."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Hashable, Iterator
from typing import Generic, Optional, TypeVar

Watcher = TypeVar('Watcher', bound=Hashable)


class WatchedRanges(Generic[Watcher]):
    """Watchers, each with a range of keys: from `low` up to, but not including, `high`.

    The stem of a range is a prefix that all its keys have in common. So a key can only be in ranges
    whose stem is a prefix of that key. The stem of a range with a single key is that key, and the
    stem of "all keys that begin with 'a/'" is 'a/'.

    `ranges`, `_stems`: the range of each watcher, and its stem.
    `_groups`: the watchers of each stem.
    `_lengths`: the number of stems of each length.
    """

    def __init__(self) -> None:
        self.ranges: dict[Watcher, tuple[str, Optional[str]]] = {}
        self._stems: dict[Watcher, str] = {}
        self._groups: dict[str, dict[Watcher, None]] = {}  # the order of a set would be random
        self._lengths: Counter[int] = Counter()

    def __len__(self) -> int:
        return len(self.ranges)

    def __iter__(self) -> Iterator[Watcher]:
        """Yield all watchers."""
        return iter(self.ranges)

    def __contains__(self, watcher: Watcher) -> bool:
        return watcher in self.ranges

    def add(self, watcher: Watcher, low: str, high: Optional[str]) -> None:
        """Add a watcher. It must not be present."""
        stem = stem_of(low, high)
        if stem not in self._groups:
            self._groups[stem] = {}
            self._lengths[len(stem)] += 1
        self._groups[stem][watcher] = None
        self.ranges[watcher], self._stems[watcher] = (low, high), stem

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher. It must be present."""
        del self.ranges[watcher]
        stem = self._stems.pop(watcher)
        del self._groups[stem][watcher]
        if not self._groups[stem]:
            del self._groups[stem]
            self._lengths[len(stem)] -= 1
            if not self._lengths[len(stem)]:
                del self._lengths[len(stem)]

    def find(self, keys: list[str]) -> list[Watcher]:
        """Return the watchers of at least one of these keys, which must be sorted."""
        if len(keys) < len(self._groups):
            beginnings = {key[:length] for key in keys for length in self._lengths}
            stems = sorted(beginnings & self._groups.keys())
        else:
            stems = [*self._groups]
        return [
            watcher
            for stem in stems
            for watcher in self._groups[stem]
            if has_key_in(keys, *self.ranges[watcher])
        ]


def stem_of(low: str, high: Optional[str]) -> str:
    """Return a text with which all keys from `low` up to, but not including, `high` begin.

    high: None for no end.
    """
    if not high:
        return ''
    # Each key below `high` is at most `last`, or begins with it. `last` is 'ab' if `high` is 'ac'
    # or 'ab\0'. The stem is the common prefix of `low` and `last`, found by binary search.
    last = high[:-1] + (chr(ord(high[-1]) - 1) if high[-1] != '\0' else '')
    lengths = range(1, min(len(low), len(last)) + 1)
    return low[: bisect_left(lengths, True, key=lambda length: low[:length] != last[:length])]


def has_key_in(keys: list[str], low: str, high: Optional[str]) -> bool:
    """Return whether one of the sorted keys is in a range."""
    position = bisect_left(keys, low)
    return position < len(keys) and (high is None or keys[position] < high)
