"""Sends the command `expire` from the leader when something in the state machine expires.

See `Expiring` in `interfaces`. Every node computes the same expiry times, but only the leader acts
on them, and the others follow by applying its command. Any other command deletes expired data, too.
"""

from asyncio import Future
from math import inf
from typing import Any

from consensual._host.scheduling import Timer
from consensual.raft.core.replication import cluster_time
from consensual.raft.driver.apply.component import Component
from consensual.raft.driver.requests.commands import CommandRequests, PendingCommand
from consensual.raft.driver.runtime import RaftRuntime
from consensual.raft.errors import ConsensualError, Overloaded
from consensual.raft.interfaces import EXPIRE, Expiring

INTERVAL = 0.05
"""Shortest time between two commands, in seconds. So expiries in quick succession share one."""

BACKLOG_INTERVAL = 0.005
"""Replaces `INTERVAL` while more data has expired than one command deletes.

In the pause, the nodes apply the commands of callers."""

TIMEOUT = 5.0
"""Seconds after which a command that was not applied is sent again."""


class ExpiryRequests(Component):
    """Sends the `expire` commands, one at a time, from a node's start to its stop."""

    def __init__(self, runtime: RaftRuntime, commands: CommandRequests) -> None:
        state_machine = runtime.applier.machine.state_machine
        self._runtime = runtime
        self._machine = state_machine if isinstance(state_machine, Expiring) else None
        self._commands = commands
        self._timer = Timer(runtime.loop, runtime.schedule)
        self._call: PendingCommand | None = None
        self._last_sent = -inf  # in the time of the event loop
        # Data that expired up to this time of the cluster was due at the last command. If it still
        # exists, it is a backlog. -inf after a failure, so that a retry waits `INTERVAL`.
        self._backlog_until = -inf

    def before_step(self) -> None:
        """Send the command if this node is the leader and something has expired."""
        if self._machine is None or self._call is not None:
            return
        state = self._runtime.state
        may_send = state.leader == state.id and state.is_open  # open: the cluster accepts commands
        expiry = self._machine.next_expiry if may_send else None  # in the time of the cluster
        if expiry is None:
            self._timer.set(None)
            return
        # Convert `expiry` to the time of the event loop. When the Raft core last ran, the loop's
        # clock showed `state.now`, and the cluster's clock showed `cluster_time(state)`.
        expires_at = state.now + expiry - cluster_time(state)
        has_backlog = expiry <= self._backlog_until
        send_at = max(expires_at, self._last_sent + (BACKLOG_INTERVAL if has_backlog else INTERVAL))
        now = self._runtime.loop.time()
        if send_at > now:
            self._timer.set(send_at)
            return
        self._last_sent, self._backlog_until = now, cluster_time(state)
        try:
            self._call = self._commands.submit(EXPIRE, 'null', TIMEOUT)  # no parameters, as JSON
        except Overloaded:  # too many commands are waiting; each of them also deletes expired data
            self._backlog_until = -inf
            self._timer.set(now + INTERVAL)
        else:
            self._call.future.add_done_callback(self._end)

    def _end(self, future: 'Future[Any]') -> None:
        if future.exception() is not None:
            self._backlog_until = -inf
        self._call = None
        self._runtime.schedule()

    def handle_stop(self, _error: ConsensualError) -> None:
        """Send no further command, because the node stops."""
        self._timer.set(None)
