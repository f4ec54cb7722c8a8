"""Decides how long a call to a peer stays open. The decisions are pure: callers pass the time.

A call's *usual deadline* is an election timeout, plus a grace period that assumes `SLOW_LINK`. A
retry starts from nothing, so on a slower link, every attempt to send a large message would fail.
Longer deadlines for all calls would instead delay the recovery from each lost message.

So deadlines grow only in a *timeout streak*: a period in which large calls to one peer keep timing
out. A call is large if `SLOWEST_LINK` cannot carry it within an election timeout. One that begins
`SLOW_AFTER` election timeouts into a streak is extended, to at most `PATIENCE` times the age of the
streak. Late replies teach nothing, because a paused process would look like a slow link.

The extended call may be lost rather than slow. So copies of the request go beside it, one at a time
for each peer, with the usual deadline. A reply to a copy completes the call, and ends the streak.

Example: 200 kB need 14 s on the link, and the usual deadline is 1.3 s. The first four attempts
fail. The fifth begins 5.2 s into the streak, so it may take 15.6 s, and succeeds.

If a link loses large messages for over 5 s, the extended deadline can delay the recovery by 5 s.
With a sender that allows only a few calls per peer, recovery can take three times the outage.
"""

from math import inf

from msgspec import Struct

from consensual.raft.core.configuration import NodeId
from consensual.raft.core.log import payload_size
from consensual.raft.core.messages import (
    AppendEntries,
    InstallSnapshot,
    Propose,
    ReadIndex,
    Request,
)
from consensual.raft.core.progress import LATENESS, SLOW_AFTER, SLOW_LINK, SLOWEST_LINK
from consensual.raft.core.state import Settings

PATIENCE = 3
"""An extended call gets this many times as long as the streak had lasted when the call began."""


class _TimeoutStreak(Struct):
    """A period in which large calls to a peer kept timing out.

    start: when the first of these calls was sent.
    end: when one of them last reached its deadline.
    next_copy_at: the earliest time for the next copy.
    """

    start: float
    end: float
    next_copy_at: float = -inf


class Deadlines:
    """The deadlines of one node's calls. All times are in seconds."""

    def __init__(self, settings: Settings) -> None:
        self._timeout = settings.election_timeout
        self._chunks_in_flight = settings.chunks_in_flight
        self._lateness = LATENESS * self._timeout if settings.has_reliable_links else 0.0
        self._streaks: dict[NodeId, _TimeoutStreak] = {}
        self._is_reliable = settings.has_reliable_links

    def grace_period(self, request: Request) -> float:
        """Return how long to wait for a reply after the election timeout.

        A large message needs this time on a slow link. Resending the message instead would only
        fill the link with duplicates.
        """
        match request:
            case AppendEntries():
                return LATENESS * self._timeout + self._size_of(request) / SLOW_LINK
            case InstallSnapshot() | Propose():
                return self._lateness + self._size_of(request) / SLOW_LINK
            case ReadIndex():  # the leader may need a round trip of its own to confirm the read
                return max(self._lateness, self._timeout)
        return 0.0

    def timeout_of_copy(self, request: Request) -> float:
        """Return how long a copy of the request stays open. It is never extended."""
        return self._timeout + self._size_of(request) / SLOW_LINK

    def extend(self, request: Request, sent_at: float, now: float) -> float | None:
        """Record that a call has reached its deadline. Return a later one, or None if it fails.

        Each extension lasts at most an election timeout, so a call ends soon after its streak.
        """
        longest = self._size_of(request) / SLOWEST_LINK
        if longest <= self._timeout:
            return None
        streak = self._streaks.get(request.route.receiver)
        # A pause in the timeouts ends the streak. A retry follows within an election timeout.
        if streak is None or sent_at > streak.end + self._timeout:
            streak = self._streaks[request.route.receiver] = _TimeoutStreak(sent_at, now)
        age = sent_at - streak.start
        limit = sent_at + min(PATIENCE * age, longest)
        if age < SLOW_AFTER * self._timeout or now >= limit:
            streak.end = max(streak.end, now)
            return None
        # If the call gets its reply before this deadline, the next call still continues the streak.
        streak.end = now + self._timeout
        return min(streak.end, limit)

    def claim_copy(self, request: Request, sent_at: float, now: float) -> bool:
        """Return whether to send a copy of a call that was just extended."""
        streak = self._streaks[request.route.receiver]
        if self._is_reliable or now < streak.next_copy_at:  # a reliable link would report a loss
            return False
        # Later copies are rarer, which leaves most of a slow link to the original.
        is_early = now - sent_at < SLOW_AFTER * self._timeout
        pause = 0.0 if is_early else (SLOW_AFTER - 2) * self._timeout
        streak.next_copy_at = now + self.timeout_of_copy(request) + pause
        return True

    def end_streak(self, peer: NodeId, now: float) -> None:
        """Return to the usual deadlines, because the peer has replied to a copy."""
        # Calls that are still open were sent before this start, so they are extended no further.
        self._streaks[peer] = _TimeoutStreak(now, now)

    def forget(self, peer: NodeId) -> None:
        """Drop the record of a peer that has left."""
        self._streaks.pop(peer, None)

    def _size_of(self, request: Request) -> int:
        """Return the bytes of data that the link must carry until the request has arrived."""
        match request:
            case AppendEntries(entries=entries):
                return sum(payload_size(entry.payload) for entry in entries)
            case InstallSnapshot(data=data):  # a chunk queues behind the other chunks in flight
                return self._chunks_in_flight * len(data)
            case Propose(payloads=payloads):
                return sum(map(payload_size, payloads))
        return 0
