"""Warns about peers whose replies arrive only after the timeout.

Such a peer looks like one that does not reply. The reason may be a long distance, which needs a
longer heartbeat.
"""

import logging
from asyncio import AbstractEventLoop
from collections.abc import Callable
from math import ceil

from msgspec import Struct

from consensual.raft.core.configuration import NodeId

WARNING_INTERVAL = 60.0
"""Seconds until a warning about the same peer is repeated."""

WATCH_LIMIT = 10
"""Number of timeouts after which a reply is not expected any more."""


class LateReplies:
    """Measures how late the replies of each peer are.

    timeout: seconds after which a call fails.

    For each peer, one call that has timed out is not cancelled. If two such calls get a reply, and
    no reply in between was in time, a warning says which heartbeat is long enough. One late reply
    would prove nothing: that call may have waited for a connection.
    """

    def __init__(self, timeout: float, loop: AbstractEventLoop, logger: logging.Logger) -> None:
        self._timeout = timeout
        self._loop = loop
        self._logger = logger
        self._watched: dict[NodeId, _Watched] = {}
        self._delays: dict[NodeId, float] = {}  # of the last late reply, if none was in time since
        self._warned_at: dict[NodeId, float] = {}

    def watch(self, peer: NodeId, call: object, cancel: Callable[[], object]) -> None:
        """Keep a call that has timed out; cancel it if a recent one to that peer is still kept."""
        now, watched = self._loop.time(), self._watched.get(peer)
        if watched is not None and now - watched.timed_out_at < WATCH_LIMIT * self._timeout:
            cancel()
            return
        if watched is not None:
            watched.cancel()
        self._watched[peer] = _Watched(call, cancel, now)

    def handle_reply(self, peer: NodeId, call: object) -> None:
        """Record a reply, which may be late."""
        watched = self._watched.get(peer)
        if watched is None or watched.call is not call:
            self._delays.pop(peer, None)
            if watched is not None:  # this reply was in time, so the other call is lost
                del self._watched[peer]
                watched.cancel()
            return
        del self._watched[peer]
        now = self._loop.time()
        delay = self._timeout + now - watched.timed_out_at
        previous = self._delays.get(peer)
        self._delays[peer] = delay
        is_due = now - self._warned_at.get(peer, -WARNING_INTERVAL) >= WARNING_INTERVAL
        if previous is None or not is_due:
            return
        self._warned_at[peer], delay = now, min(delay, previous)
        # The default election timeout, of 5 heartbeats, is then three times as long as the delay.
        heartbeat = ceil(6 * delay) / 10
        self._logger.warning(
            'the replies of %s arrive after %.2g s, which is too late: this node waits for %g s. '
            'If the nodes are far apart, restart all of them with a heartbeat of %g s (serve '
            '--heartbeat %g, or heartbeat=%g of Cluster and Node.from_url)',
            *(peer, delay, self._timeout, heartbeat, heartbeat, heartbeat),
        )


class _Watched(Struct):
    """A call that has timed out, and the function that cancels it."""

    call: object
    cancel: Callable[[], object]
    timed_out_at: float
