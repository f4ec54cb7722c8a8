"""The state of a client: its session, and its calls in progress.

Commands are numbered in a session (thesis §6.3), so that the cluster applies a command once even if
the client sends it several times.
"""

from asyncio import Future
from collections.abc import Iterator
from typing import Any, Literal, Optional

from msgspec import Struct, field

from consensual.http.client_protocol import (
    CALL_LIMIT,
    SIZE_LIMIT,
    TIMEOUT_LIMIT,
    Execute,
    OpenSession,
    Query,
    Request,
    Status,
)
from consensual.raft.errors import ConsensualError, OutcomeUnknown

WINDOW, WINDOW_SIZE = CALL_LIMIT // 2, SIZE_LIMIT // 2
"""Limits for the calls in flight on a connection: their number, and their total size in characters.
Further calls are queued. Both limits are half of what a node allows, because the node also counts
calls that the client has cancelled."""

NODE_TIMEOUT_SHARE, MIN_MARGIN = 0.95, 0.1
"""A node's timeout is at most this share of the call's remaining time, so that its error arrives in
time. The margin is at least `MIN_MARGIN` seconds, or a quarter of the remaining time if that is
less. Examples: 5 s become 4.75 s, 1 s becomes 0.9 s, and 0.2 s become 0.15 s."""

Kind = Literal['open session', 'command', 'linearizable query', 'local query', 'status']


class Session(Struct, eq=False):
    """A session that the client has opened.

    cluster: the id of the cluster that knows the session.
    number: the id of the session.
    next_sequence: the sequence number of the next command.
    unfinished: the sequence numbers of the commands that have no outcome yet.
    """

    cluster: str
    number: int
    next_sequence: int = 0
    unfinished: set[int] = field(default_factory=set)
    _lowest: int = 0

    @property
    def lowest(self) -> int:
        """The lowest unfinished sequence number. The cluster discards the outcomes below it."""
        while self._lowest < self.next_sequence and self._lowest not in self.unfinished:
            self._lowest += 1
        return self._lowest


class PendingCall(Struct, eq=False):
    """One call of the client, across all attempts to send it, until its future is done.

    text: the parameters, as JSON text.
    size: the number of characters of the name and the text.
    timeout, deadline: the seconds that the call may take, and the `loop.time()` when they end.
    number: matches an answer to the call. Each attempt gets a new number; 0 before the first.
    session, sequence: identify a command in the cluster, and stay the same in all attempts. Other
        calls have no session.
    cluster: the id of the cluster to which the call was sent last.
    may_have_been_applied: the call was sent, but its answer was lost or did not tell the outcome.
    error: why the last attempt was refused.
    """

    kind: Kind
    name: str
    text: str
    size: int
    timeout: float
    deadline: float
    future: Future[Any]
    number: int = 0
    session: Optional[Session] = None
    sequence: int = 0
    cluster: str = ''
    may_have_been_applied: bool = False
    error: Optional[ConsensualError] = None

    @property
    def remaining_time(self) -> float:
        """Seconds until the call times out."""
        return self.deadline - self.future.get_loop().time()


class CallsInFlight:
    """Calls that were sent on the connection and have no answer yet, by number."""

    def __init__(self) -> None:
        self._calls: dict[int, PendingCall] = {}
        self._size = 0

    def __iter__(self) -> Iterator[PendingCall]:
        return iter(self._calls.values())

    def __contains__(self, call: PendingCall) -> bool:
        return call.number in self._calls

    @property
    def is_full(self) -> bool:
        """Whether `WINDOW` or `WINDOW_SIZE` is reached, so that further calls must wait."""
        return len(self._calls) >= WINDOW or self._size >= WINDOW_SIZE

    def add(self, call: PendingCall) -> None:
        """Add a call that was given its number."""
        self._calls[call.number] = call
        self._size += call.size

    def pop(self, number: int) -> Optional[PendingCall]:
        """Remove and return the call with that number, or None."""
        call = self._calls.pop(number, None)
        if call is not None:
            self._size -= call.size
        return call


def request_of(call: PendingCall, now: float) -> Request:
    """Return the request for a call, with a shorter timeout; see `NODE_TIMEOUT_SHARE`."""
    remaining = call.deadline - now
    if remaining > 2:  # seconds; above this, the share leaves more than `MIN_MARGIN`
        timeout = min(remaining * NODE_TIMEOUT_SHARE, TIMEOUT_LIMIT)
    else:
        timeout = max(remaining - min(MIN_MARGIN, remaining / 4), 0.001)
    if call.session is not None:
        session, sequence, lowest = call.session.number, call.sequence, call.session.lowest
        return Execute(call.number, session, sequence, lowest, call.name, call.text, timeout)
    if call.kind == 'open session':
        return OpenSession(call.number, timeout)
    if call.kind == 'status':
        return Status(call.number)
    return Query(call.number, call.name, call.text, call.kind == 'linearizable query', timeout)


def outcome_unknown(call: PendingCall, reason: str) -> OutcomeUnknown:
    """Return the error for a command that may have been applied."""
    return OutcomeUnknown(
        f'{call.name!r} may or may not be applied: {reason}; repeat it only if applying it twice '
        'does no harm'
    )
