"""Expiry times of keys, with fast access to the earliest ones.

Does not read a clock: callers pass the time.
"""

from collections.abc import Generator
from itertools import takewhile
from math import inf

from consensual.raft.large_state.sorted_keys import SortedKeys

STEP = 1024
"""Number of keys that `ExpiryTimes.build` adds before it yields."""

_LOWEST = -inf, ''


class ExpiryTimes:
    """The expiry times of keys, in seconds. Keys that never expire are not in it.

    instants: the expiry time of each key. Change it only with the methods. A dict that is passed is
        not copied.
    earliest: the earliest expiry time; None if there is none.
    """

    __slots__ = '_order', 'earliest', 'instants'

    def __init__(self, instants: dict[str, float] | None = None) -> None:
        self.instants = {} if instants is None else instants
        # Not a heap: it would keep the old times of renewed keys, and need a rebuild now and then.
        self._order = SortedKeys(((at, key) for key, at in self.instants.items()), _LOWEST)
        self.earliest = min(self.instants.values(), default=None)

    @classmethod
    def build(cls, instants: dict[str, float]) -> Generator[None, None, 'ExpiryTimes']:
        """Return the `ExpiryTimes` for many keys. Yields between short steps of the sorting."""
        result = cls()
        result.instants = instants
        for number, (key, instant) in enumerate(instants.items(), 1):
            result._add(key, instant)
            if not number % STEP:
                yield
        return result

    def put(self, key: str, instant: float) -> None:
        """Set or replace the expiry time of a key."""
        if (previous := self.instants.get(key)) is not None:
            self._remove(key, previous)
        self.instants[key] = instant
        self._add(key, instant)

    def discard(self, key: str) -> None:
        """Remove the expiry time of a key, if it has one."""
        if (instant := self.instants.pop(key, None)) is not None:
            self._remove(key, instant)

    def is_expired(self, key: str, now: float) -> bool:
        """Return whether the expiry time of a key is `now` or earlier."""
        return self.instants.get(key, inf) <= now

    def expired_keys(self, now: float) -> list[str]:
        """Return all keys that have expired, the earliest first."""
        items = self._order.between(_LOWEST)
        return [key for _, key in takewhile(lambda item: item[0] <= now, items)]

    def pop_expired(self, now: float, limit: float = inf) -> list[str]:
        """Remove expired keys and return them, the earliest first.

        Which keys these are depends only on `instants`, so it is the same on every node.

        limit: the maximum number of keys.
        """
        expired: list[str] = []
        while len(expired) < limit and (first := self._order.first) and first[0] <= now:
            expired.append(first[1])
            self.discard(first[1])
        return expired

    def _add(self, key: str, instant: float) -> None:
        self._order.add((instant, key))
        if self.earliest is None or instant < self.earliest:
            self.earliest = instant

    def _remove(self, key: str, instant: float) -> None:
        self._order.remove((instant, key))
        if instant == self.earliest:
            first = self._order.first
            self.earliest = None if first is None else first[0]
