"""Tracks whether this node's messages are reaching the leader.

A one-sided firewall rule or a stale DNS record breaks only that direction. The node then stays a
healthy follower in the leader's eyes, while all its calls time out.
"""

from asyncio import AbstractEventLoop
from collections.abc import Iterator
from math import inf

from consensual.raft.core.election import has_live_leader
from consensual.raft.core.state import State
from consensual.raft.driver.runtime.peers import PeerClient
from consensual.raft.overview import Problem

REPORT_TIME = 10.0
"""The node reports the problem 'link' for this many seconds after a call has timed out.

The report has to expire: only calls test the link, so an idle node would never see it recover.
"""


class LeaderLink:
    """Detects and explains failures of the connection from this node to the leader."""

    def __init__(self, peers: PeerClient, loop: AbstractEventLoop) -> None:
        self._peers = peers
        self._loop = loop
        self._leader: str | None = None
        self._leader_since = -inf
        self._outage_since = -inf
        self._timed_out_at = -inf  # when a call last timed out because the leader was unreachable

    def track_leader(self, state: State) -> None:
        """Note the current leader. Call this whenever it may have changed."""
        if state.leader != self._leader:
            self._leader = state.leader
            self._leader_since = self._loop.time()
            self._timed_out_at = -inf

    def track_outage(self) -> float:
        """Record that the link is failing, and return how many seconds the outage has lasted.

        An outage starts with the first call of this method since the leader changed or the link
        recovered.
        """
        now = self._loop.time()
        recovered_at = self._peers.recovered_at.get(self._leader or '', -inf)
        if self._outage_since <= max(self._leader_since, recovered_at):
            self._outage_since = now
        return now - self._outage_since

    def explain_failure(self) -> str:
        """Return why the last message to the leader has failed, with advice; '' if it has not."""
        if self._leader is None or self._leader not in self._peers.failures:
            return ''
        return (
            f'the last message to the leader {self._leader} failed '
            f'({self._peers.failures[self._leader]}): check that its receiver is running, and that '
            'this node can reach it'
        )

    def was_stalled(self, seconds: float) -> bool:
        """Return whether an election or a bad link may have delayed calls in the last `seconds`.

        A past stall counts, because the calls that queued up during it can time out after it has
        ended.
        """
        if self._leader is None:
            return True
        now = self._loop.time()
        last_stall = max(self._leader_since, self._peers.find_last_stall(self._leader))
        # A call with a short timeout can expire before its message counts as failed. So a proposal
        # that has been unanswered for half of that time also counts as a stall.
        is_waiting = now - self._peers.find_oldest_proposal(self._leader) > seconds / 2
        return now - last_stall < seconds or is_waiting

    def note_timeout(self, state: State) -> None:
        """Record a call's timeout if this node hears from the leader but cannot reach it.

        A failed message alone is not reported, because on an idle follower it may be long out of
        date.
        """
        if self._is_one_way(state):
            self._timed_out_at = self._loop.time()

    def _is_one_way(self, state: State) -> bool:
        return self._leader in self._peers.failures and has_live_leader(state)

    def inspect(self, state: State) -> Iterator[Problem]:
        """Yield the problem of a node that hears its leader, but cannot reach it."""
        is_recent = self._loop.time() - self._timed_out_at < REPORT_TIME
        if self._leader is not None and is_recent and self._is_one_way(state):
            # Put the reason into the advice, not the text. Problems are deduplicated by their text
            # for logging, and the reason can vary.
            yield Problem(
                'link',
                f'{state.id} receives messages from the leader {self._leader}, but cannot reach '
                'it, so its calls are timing out.',
                f'The last message failed: {self._peers.failures[self._leader]}. Check DNS '
                f'resolution on {state.id}, and any firewall between it and the leader. If replies '
                'are only late, also check the load and the disks of the voters.',
            )
