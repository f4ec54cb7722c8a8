"""The list of events on the page of `demo --web`, such as "S1 is the leader of term 2"."""

import asyncio
from collections import deque

from msgspec import Struct

EVENTS_KEPT = 200
"""Number of events that are kept for pages opened later: the last ones."""


class Event(Struct, frozen=True, gc=False):
    """An event for the list on the page.

    number: 1 for the first event, 2 for the second one, and so on.
    seconds: time since the start of the demo.
    is_bad: whether the event reports a failed call.
    """

    number: int
    seconds: float
    text: str
    is_bad: bool


class Events:
    """The last events, oldest first.

    count: the number of events so far, including those that are not kept any more.
    """

    def __init__(self) -> None:
        self.count = 0
        self._last: deque[Event] = deque(maxlen=EVENTS_KEPT)
        self._start_time = asyncio.get_running_loop().time()

    def add(self, text: str, *, is_bad: bool = False) -> None:
        """Record an event."""
        self.count += 1
        seconds = asyncio.get_running_loop().time() - self._start_time
        self._last.append(Event(self.count, round(seconds, 2), text, is_bad))

    def since(self, count: int) -> list[Event]:
        """Return the events after the first `count` events."""
        return [event for event in self._last if event.number > count]
