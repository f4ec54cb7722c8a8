"""Sends the command `expire` from the leader when something in the state machine expires.

See `Expiring` in `ports`. Every node computes the same expiry times, but only the leader acts on
them, and the others follow by applying its command. Any other command deletes expired data, too.
"""

from asyncio import Future
from math import inf
from typing import Any, Optional

from consensual.raft.core.replication import cluster_time
from consensual.raft.driver.command_requests import CommandRequests, PendingCommand
from consensual.raft.driver.deadlines import Timer
from consensual.raft.driver.ports import EXPIRE, Expiring
from consensual.raft.driver.run_part import RunPart
from consensual.raft.driver.runtime import RaftRuntime
from consensual.raft.errors import ConsensualError, Overloaded

INTERVAL = 0.05
"""Shortest time between two commands, in seconds. So expiries in quick succession share one."""

BACKLOG_INTERVAL = 0.005
"""Replaces `INTERVAL` while more data have expired than one command deletes.

In the pause, the nodes apply the commands of callers."""

TIMEOUT = 5.0
"""Seconds after which a command that was not applied is sent again."""


class ExpiryRequests(RunPart):
    """Sends the `expire` commands, one at a time, from a node's start to its stop."""

    def __init__(self, runtime: RaftRuntime, commands: CommandRequests) -> None:
        state_machine = runtime.applier.machine.state_machine
        self._runtime = runtime
        self._machine = state_machine if isinstance(state_machine, Expiring) else None
        self._commands = commands
        self._timer = Timer(runtime.loop, runtime.schedule)
        self._call: Optional[PendingCommand] = None
        self._last_sent = -inf  # in the time of the event loop
        # The cluster's time at the last command. Data that had expired by then are a backlog.
        self._seen_time = -inf

    def before_step(self) -> None:
        """Send the command if this node is the leader and something has expired."""
        if self._machine is None or self._call is not None:
            return
        state = self._runtime.state
        may_send = state.leader == state.id and state.is_open  # open: founding is complete
        expiry = self._machine.next_expiry if may_send else None
        if expiry is None:
            return self._timer.set(None)
        now = self._runtime.loop.time()
        interval = BACKLOG_INTERVAL if expiry <= self._seen_time else INTERVAL
        # `expiry` is a time of the cluster. `state.now` is the time of the event loop at which the
        # core last ran, and `cluster_time` that of the cluster at the same moment.
        time = max(state.now + expiry - cluster_time(state), self._last_sent + interval)
        if time > now:
            return self._timer.set(time)
        self._last_sent, self._seen_time = now, cluster_time(state)
        try:
            self._call = self._commands.submit(EXPIRE, 'null', TIMEOUT)
        except Overloaded:  # too many commands are waiting; each of them also deletes expired data
            self._seen_time = -inf
            return self._timer.set(now + INTERVAL)
        return self._call.future.add_done_callback(self._end)

    def _end(self, future: 'Future[Any]') -> None:
        if future.exception() is not None:
            self._seen_time = -inf  # so the next one is not sent sooner than after `INTERVAL`
        self._call = None
        self._runtime.schedule()

    def handle_stop(self, _error: ConsensualError) -> None:
        """Send no further command, because the node stops."""
        self._timer.set(None)
