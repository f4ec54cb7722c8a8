"""Expiry times of keys, with fast access to the earliest ones.

Does not read a clock: callers pass the time.
"""

from collections.abc import Generator
from heapq import heapify, heappop, heappush
from math import inf
from typing import Optional

OUTDATED_AT_LEAST = 1024
"""The heap is rebuilt only if it has more outdated items than this. Small heaps need no rebuild.

So many outdated items are also removed one by one. For more, a new heap takes less time."""

STEP = 1024
"""Keys in one step of `ExpiryTimes.build`."""


class ExpiryTimes:
    """The expiry times of keys, in seconds. Keys that never expire are not in it.

    instants: the expiry time of each key. Change it only with the methods. A dict that is passed is
        not copied.

    A heap finds the earliest expiry times. It is built by `build`, or when it is needed first. A
    changed or removed expiry time stays in the heap as an outdated item. This item is dropped when
    it becomes the earliest one, or when the heap is rebuilt because it has too many of them.
    """

    __slots__ = '_heap', '_outdated', 'instants'

    def __init__(self, instants: Optional[dict[str, float]] = None) -> None:
        self.instants = {} if instants is None else instants
        self._heap: Optional[list[tuple[float, str]]] = None
        self._outdated = 0  # the number of outdated items in the heap

    @classmethod
    def build(cls, instants: dict[str, float]) -> Generator[None, None, 'ExpiryTimes']:
        """Make the heap for many keys in short steps, so that no command has to."""
        heap: list[tuple[float, str]] = []
        for key, instant in instants.items():
            heappush(heap, (instant, key))
            if not len(heap) % STEP:
                yield
        result = cls(instants)
        result._heap = heap
        return result

    def __repr__(self) -> str:
        return f'ExpiryTimes({len(self.instants)} keys, {len(self._heap or ())} items in the heap)'

    def put(self, key: str, instant: float) -> None:
        """Set or replace the expiry time of a key."""
        previous = self.instants.get(key)
        self.instants[key] = instant
        if self._heap is not None:
            heappush(self._heap, (instant, key))
        if previous is not None:
            self._add_outdated()

    def discard(self, key: str) -> None:
        """Remove the expiry time of a key, if it has one."""
        if self.instants.pop(key, None) is not None:
            self._add_outdated()

    def is_expired(self, key: str, now: float) -> bool:
        """Return whether the expiry time of a key is `now` or earlier."""
        return self.instants.get(key, inf) <= now

    def may_expire(self, now: float) -> bool:
        """Return False if it is certain, without any search, that no key has expired."""
        # The earliest item may be outdated, but no key expires earlier than that item.
        return bool(self.instants) and (self._heap is None or self._heap[0][0] <= now)

    def expired_keys(self, now: float) -> list[str]:
        """Return all keys that have expired."""
        if not self.may_expire(now):
            return []
        return [key for key, instant in self.instants.items() if instant <= now]

    @property
    def earliest(self) -> Optional[float]:
        """The earliest expiry time; None if there is none."""
        if not self.instants:
            return None
        return self._heap_without_outdated_top()[0][0]

    def pop_expired(self, now: float, limit: float = inf) -> list[str]:
        """Remove expired keys and return them, the earliest first.

        Which keys these are depends only on `instants`, so it is the same on every node.

        limit: the maximum number of keys.
        """
        expired: list[str] = []
        while len(expired) < limit and self.instants:
            heap = self._heap_without_outdated_top()
            if heap[0][0] > now:
                break
            _, key = heappop(heap)
            del self.instants[key]
            expired.append(key)
        return expired

    def _heap_without_outdated_top(self) -> list[tuple[float, str]]:
        """Return the heap, whose first item is the earliest expiry time. There must be one."""
        heap = self._rebuild_heap() if self._heap is None else self._heap
        removed = 0
        while self.instants.get(heap[0][1]) != heap[0][0]:
            heappop(heap)
            self._outdated -= 1
            removed += 1
            if removed == OUTDATED_AT_LEAST:
                return self._rebuild_heap()
        return heap

    def _add_outdated(self) -> None:
        """Count one more outdated item; rebuild the heap if there are too many."""
        if self._heap is not None:
            self._outdated += 1
            if self._outdated > max(OUTDATED_AT_LEAST, len(self._heap) // 2):
                self._rebuild_heap()

    def _rebuild_heap(self) -> list[tuple[float, str]]:
        self._heap = [(instant, key) for key, instant in self.instants.items()]
        heapify(self._heap)
        self._outdated = 0
        return self._heap
