"""The queue in which calls wait until they are sent. The same on nodes and on clients.

Calls leave it in their order, with two exceptions. Urgent calls overtake those that find no room.
A call that would not complete in time is passed over, so that it ends with a refusal instead of an
unknown outcome.

When a call nears its deadline, the queue tells a burst from lasting overload. After a burst, most
calls are old, and are sent as long as they can complete. Under lasting overload, most are young.
Then, until all calls find room again, each call that has used half of its timeout is passed over:
a shorter queue is gone sooner when the overload ends.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice
from math import inf
from typing import Generic, Protocol, TypeVar

MARGIN, MARGIN_SHARE = 1.0, 0.2
"""Under lasting overload, no call is sent in its last second, or that share of a short timeout.

Otherwise each call would be sent just before its deadline."""

BURST_MARGIN = 0.2
"""The calls of a burst are sent for longer: until only this share of that margin is left."""


class WaitingCall(Protocol):
    """A call with its timeout in seconds."""

    timeout: float
    is_urgent: bool


Call = TypeVar('Call', bound=WaitingCall)


class SendQueue(Generic[Call]):
    """The calls that wait. Their owner removes those that end meanwhile.

    remaining_time: returns the seconds until the deadline of a call.
    find_cost: returns the seconds that a call itself is expected to take, once it is sent.
    """

    def __init__(
        self,
        remaining_time: Callable[[Call], float],
        find_cost: Callable[[Call], float] = lambda _: 0.0,
    ) -> None:
        self._find_cost = find_cost
        self._remaining_time = remaining_time
        self._calls: OrderedDict[Call, None] = OrderedDict()
        self._urgent: OrderedDict[Call, None] = OrderedDict()  # they are in `_calls`, too
        self._late: dict[Call, None] = {}  # passed over, until less time is needed
        self._most_time_left = -inf  # none of `_late` has more seconds left
        self._is_congested = False  # the last `take` had no room for all calls
        self._is_shedding = False  # in this congestion, a call has run out of time
        self._rest_of_burst = 0  # so many of the next calls were found to belong to a burst

    def __len__(self) -> int:
        return len(self._calls) + len(self._late)

    def add(self, call: Call) -> None:
        """Add a call at the end."""
        self._calls[call] = None
        if call.is_urgent:
            self._urgent[call] = None

    def put_back(self, calls: Iterable[Call]) -> None:
        """Add calls at the front, in that order."""
        for call in reversed([*calls]):
            self.add(call)
            self._calls.move_to_end(call, last=False)

    def discard(self, call: Call) -> None:
        """Remove a call if it waits."""
        self._calls.pop(call, None)
        self._urgent.pop(call, None)
        self._late.pop(call, None)

    def take_all(self, fit: Callable[[Collection[Call]], bool]) -> list[Call]:
        """The fast path of `take`: remove and return all calls if they fit, and otherwise none."""
        if self._is_congested or self._late or not self._calls or not fit(self._calls):
            return []
        calls = [*self._calls]
        self._calls.clear()
        self._urgent.clear()
        return calls

    def take(
        self,
        has_room: Callable[[], bool],
        has_reserve: Callable[[], bool],
        needed_time: Callable[[], float] = lambda: 0.0,
    ) -> Iterator[Call]:
        """Remove and yield the calls to send now.

        has_room, has_reserve: return whether another ordinary call can be sent, or an urgent one.
        needed_time: returns the seconds in which the next call can be expected to complete.
        """
        calls = self._calls
        if self._late and needed_time() < self._most_time_left:
            self.put_back(call for call in self._late if not self._is_in_margin(call, BURST_MARGIN))
            self._late = {}
            self._most_time_left = -inf
        while calls and has_room():
            call, _ = calls.popitem(last=False)
            if call.is_urgent:
                del self._urgent[call]
                yield call
            elif self._check_time(call, needed_time()):
                yield call
        while self._urgent and has_reserve():
            call, _ = self._urgent.popitem(last=False)
            del calls[call]
            yield call
        self._is_congested = bool(calls)
        self._is_shedding &= self._is_congested
        if not self._is_congested:
            self._rest_of_burst = 0

    def _is_in_margin(self, call: Call, share: float = 1.0) -> bool:
        return self._remaining_time(call) < share * min(MARGIN, MARGIN_SHARE * call.timeout)

    def _is_old(self, call: Call) -> bool:
        return self._remaining_time(call) < call.timeout / 2

    def _must_shed(self, call: Call) -> bool:
        """Return whether shedding begins with this call, which was held up until its margin."""
        if not self._rest_of_burst:
            # Most calls are old if the middle one is. Then all that wait now count as a burst.
            middle = next(islice(self._calls, len(self._calls) // 2, None), call)
            if not self._is_old(middle):
                return True
            self._rest_of_burst = 1 + len(self._calls)
        self._rest_of_burst -= 1
        return self._is_in_margin(call, BURST_MARGIN)

    def _check_time(self, call: Call, needed: float) -> bool:
        """Return whether a call has enough time. If not, keep it aside, or leave it to expire."""
        remaining = self._remaining_time(call)
        if remaining < MARGIN and self._is_in_margin(call):
            if self._is_congested and not self._is_shedding:
                self._is_shedding = self._must_shed(call)
            remaining -= self._find_cost(call)  # there is no slack left that would cover it
        if self._is_shedding and self._is_old(call):
            return False
        if remaining < needed:
            self._late[call] = None
            self._most_time_left = max(self._most_time_left, remaining)
            return False
        return True
