"""The queues of locks: which of the waiting callers gets a free lock.

A queue has a place for each caller that waits, in the order in which they asked. When the lock is
free, it is kept for the first caller for two seconds. After two seconds, the second caller can take
the lock, too, after four the third and the fourth, after six the next four, and so on. The caller
that takes the lock removes its own place and all earlier ones. So waiting callers need not renew
their places, and the lock is not kept for long, even if many of them have vanished together.

Callers that do not join the queue have one place together, `ANYONE`. It is added when one of them
is refused. Without it, they would never get a lock for which others always wait.
"""

from math import inf
from typing import Any, Optional

from consensual.machines.expiry_times import ExpiryTimes
from consensual.raft.errors import InvalidParameters

TURN = 2.0
"""Seconds for which a free lock is kept for the first caller, and then for each further group.

A distant client needs some of this time to notice that the lock is free, and to send its command.
"""

WAITING_LIMIT = 10_000
"""Maximum number of places in a queue. One more removes the oldest place."""

ANYONE = ''
"""The place of all callers that do not join the queue. No owner of a lock has this name."""


class Queues:
    """The queues of all locks by name. A queue without places does not exist.

    A place is named after its caller. All three attributes are by the name of the lock:
    `_places`: the places in order, each with a serial number. A number minus the first number is
    how many places are ahead, including those that were removed from the middle.
    `_free_at`: when the lock becomes free, or became free.
    `_ends`: when all places will have had their turn, so that the queue can be removed.
    """

    def __init__(self) -> None:
        self._places: dict[str, dict[str, int]] = {}
        self._free_at: dict[str, float] = {}
        self._ends = ExpiryTimes()

    def has_place(self, name: str, place: str) -> bool:
        """Return whether that place is in the queue of a lock."""
        return place in self._places.get(name, ())

    def first(self, name: str) -> str:
        """Return the first place in the queue of a lock, which must exist."""
        return next(iter(self._places[name]))

    def turn(self, name: str, place: str) -> Optional[float]:
        """Return when a place can have the lock if nothing else happens; None without a queue.

        place: if it is not in the queue, it counts as coming after all others.
        """
        places = self._places.get(name)
        if places is None:
            return None
        return self._free_at[name] + _delay(places, places.get(place))

    def add(self, name: str, place: str, free_at: float = 0.0) -> None:
        """Add a place at the end of the queue of a lock, unless the queue has it already.

        free_at: when the lock becomes free. This counts only if there is no queue yet.
        """
        places = self._places.setdefault(name, {})
        self._free_at.setdefault(name, free_at)
        if place not in places:
            places[place] = next(reversed(places.values()), 0) + 1
            if len(places) > WAITING_LIMIT:
                del places[next(iter(places))]
        self._update(name)

    def remove(self, name: str, place: str) -> bool:
        """Remove a place. Return whether the queue had it."""
        if not self.has_place(name, place):
            return False
        del self._places[name][place]
        self._update(name)
        return True

    def remove_up_to(self, name: str, place: str) -> None:
        """Remove a place, and all that come before it."""
        if (places := self._places.get(name)) is None:
            return
        number = places.get(place, inf)
        while places and places[first := next(iter(places))] <= number:
            del places[first]
        self._update(name)

    def set_free_at(self, name: str, free_at: float) -> None:
        """Set the time at which a lock becomes free."""
        if name in self._places:
            self._free_at[name] = free_at
            self._update(name)

    def remove_ended(self, time: float) -> None:
        """Remove the queues whose places have all had their turn by that time."""
        if self._places:
            for name in self._ends.pop_expired(time):
                del self._places[name], self._free_at[name]

    def _update(self, name: str) -> None:
        """Set when the queue ends. Remove it if it is empty."""
        if places := self._places.get(name):
            self._ends.put(name, self._free_at[name] + _delay(places, None))
        elif places is not None:
            del self._places[name], self._free_at[name]
            self._ends.discard(name)

    def snapshot(self) -> dict[str, Any]:
        """Return a copy as JSON types."""
        return {name: [self._free_at[name], {**places}] for name, places in self._places.items()}

    def restore(self, value: Any) -> None:
        """Add the queues of a snapshot. Raises `InvalidParameters` if it is not valid."""
        try:
            for name, (free_at, places) in value.items():
                self._places[name], self._free_at[name] = dict(places), float(free_at)
                self._update(name)
        except (AttributeError, TypeError, ValueError) as error:
            raise InvalidParameters(f'invalid queues in the snapshot of a Lock: {error}') from error


def _delay(places: dict[str, int], number: Optional[int]) -> float:
    """Return for how many seconds a free lock is kept for earlier places.

    number: the serial number of the place; None for a place after all others.
    """
    first = next(iter(places.values()))
    last = next(reversed(places.values()))
    return TURN * ((last + 1 if number is None else number) - first).bit_length()
