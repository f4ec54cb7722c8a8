"""The line in which calls wait until they are sent. The same on nodes and on clients.

Calls leave it in their order, unless it is congested: the last attempt to send them all has found
no room. Then urgent calls overtake, and calls that have used half of their timeout give way to
younger ones. Otherwise, under lasting overload, each call would be sent just before its deadline,
and would end with an unknown outcome.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from typing import Generic, Protocol, TypeVar

LAST_SHARE = 0.2
"""A call that has given way is not sent in this last share of its timeout."""


class WaitingCall(Protocol):
    """A call with its timeout in seconds."""

    timeout: float
    is_urgent: bool


Call = TypeVar('Call', bound=WaitingCall)


class Line(Generic[Call]):
    """The calls that wait. Their owner removes those that end meanwhile.

    remaining_time: returns the seconds until the deadline of a call.
    """

    def __init__(self, remaining_time: Callable[[Call], float]) -> None:
        self._remaining_time = remaining_time
        self._calls: OrderedDict[Call, None] = OrderedDict()
        self._urgent: OrderedDict[Call, None] = OrderedDict()  # they are in `_calls`, too
        self._late: OrderedDict[Call, None] = OrderedDict()  # they have given way
        self._is_congested = False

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

    def take(
        self,
        has_room: Callable[[], bool],
        has_reserve: Callable[[], bool],
        is_in_time: Callable[[Call], bool] | None = None,
    ) -> Iterator[Call]:
        """Remove and yield the calls to send now.

        has_room, has_reserve: return whether another ordinary call can be sent, or an urgent one.
        is_in_time: returns whether a call can be expected to complete. If not, it gives way.
        """
        calls = self._calls
        while calls and has_room():
            call, _ = calls.popitem(last=False)
            if call.is_urgent:
                del self._urgent[call]
                yield call
                continue
            is_old = self._is_congested and self._remaining_time(call) < call.timeout / 2
            if is_old or (is_in_time is not None and not is_in_time(call)):
                self._late[call] = None
            else:
                yield call
        while self._urgent and has_reserve():
            call, _ = self._urgent.popitem(last=False)
            del calls[call]
            yield call
        self._is_congested = bool(calls)
        if self._late and has_room():
            yield from self._take_late(has_room, is_in_time)

    def _take_late(
        self, has_room: Callable[[], bool], is_in_time: Callable[[Call], bool] | None
    ) -> Iterator[Call]:
        for call in [*self._late]:
            if not has_room():
                return
            if call not in self._late:  # it has ended while an earlier one was sent
                continue
            if self._remaining_time(call) < LAST_SHARE * call.timeout:
                del self._late[call]  # it only waits for its deadline now
            elif is_in_time is None or is_in_time(call):
                del self._late[call]
                yield call
