"""Sends commands from the leader when something is due: a timer, a lease, or data that expires.

Every node computes the same times, but only the leader acts on them, and the others follow by
applying its commands. Timers and leases need `RUN_DUE`; see `schedule.scheduler`. A state machine
needs `expire`; see `Expiring` in `interfaces`. Any other command deletes its expired data, too.
"""

from asyncio import Future
from contextlib import suppress
from math import inf
from typing import Any

from consensual._host.scheduling import Timer
from consensual.raft.built_in import RUN_DUE
from consensual.raft.core.replication import cluster_time
from consensual.raft.driver.apply.component import Component
from consensual.raft.driver.requests.commands import CommandRequests
from consensual.raft.driver.runtime import RaftRuntime
from consensual.raft.errors import ConsensualError, Overloaded
from consensual.raft.interfaces import EXPIRE, Expiring

INTERVAL = 0.05
"""Shortest time between two rounds, in seconds. So expiries in quick succession share one."""

BACKLOG_INTERVAL = 0.005
"""Replaces `INTERVAL` while more is due than one round handles.

In the pause, the nodes apply the commands of callers."""

MAX_BURST = 256
"""Maximum number of timers and leases in one round. Their commands fit into one entry."""

CLOCK_INTERVAL = 60.0
"""Seconds without an entry after which the time is recorded, while a timer or a lease waits.

After a restart of all nodes, the cluster's clock goes on from the last entry. Otherwise an idle
cluster that is restarted each night would never reach a timer that waits for two days.
"""

CLOCK_TOLERANCE = 1.0
"""Replaces `CLOCK_INTERVAL` when a node is stopped."""

TIMEOUT = 5.0
"""Seconds after which a command that was not applied is sent again."""


class ExpiryRequests(Component):
    """Sends these commands in rounds, one round at a time, from a node's start to its stop."""

    def __init__(self, runtime: RaftRuntime, commands: CommandRequests) -> None:
        state_machine = runtime.applier.machine.state_machine
        self._runtime = runtime
        self._machine = state_machine if isinstance(state_machine, Expiring) else None
        self._commands = commands
        self._timer = Timer(runtime.loop, runtime.schedule)
        self._unfinished = 0  # commands of the present round
        self._last_sent = -inf  # in the time of the event loop
        # `Schedule.next_time` when the timer was set; -inf while this node sends nothing.
        self._planned = -inf
        # What was due up to this time of the cluster was due in the last round. If it still exists,
        # it is a backlog. -inf after a failure, so that a retry waits `INTERVAL`.
        self._backlog_until = -inf

    def before_step(self) -> None:
        """Start a round if this node is the leader and something is due."""
        state = self._runtime.state
        self._planned = -inf
        if self._unfinished:
            return
        if state.leader != state.id or not state.is_open:  # open: the cluster accepts commands
            self._timer.set(None)
            return
        # These three are in the time of the cluster.
        expiry = None if self._machine is None else self._machine.next_expiry
        scheduled = self._planned = self._runtime.applier.schedule.next_time
        if scheduled < inf:
            scheduled = min(scheduled, state.log.time_at(state.log.last_index) + CLOCK_INTERVAL)
        due = scheduled if expiry is None else min(scheduled, expiry)
        if due == inf:
            self._timer.set(None)
            return
        # Convert `due` to the time of the event loop. When the Raft core last ran, the loop's clock
        # showed `state.now`, and the cluster's clock showed `cluster_time(state)`.
        due_at = state.now + due - cluster_time(state)
        has_backlog = due <= self._backlog_until
        send_at = max(due_at, self._last_sent + (BACKLOG_INTERVAL if has_backlog else INTERVAL))
        now = self._runtime.loop.time()
        if send_at > now:
            self._timer.set(send_at)
            return
        time = max(due, cluster_time(state) + now - state.now)
        self._last_sent = now
        self._backlog_until = time
        actions = [EXPIRE] if expiry is not None and expiry <= time else []
        if scheduled <= time:
            actions += [RUN_DUE] * max(1, self._runtime.applier.schedule.count_due(time, MAX_BURST))
        self._send(actions)

    def _send(self, actions: list[str]) -> None:
        try:
            for action in actions:
                call = self._commands.submit(action, 'null', TIMEOUT, is_urgent=True)
                self._unfinished += 1
                call.future.add_done_callback(self._end_command)
        except Overloaded:  # too many commands are waiting
            self._backlog_until = -inf
            self._timer.set(self._last_sent + INTERVAL)

    def _end_command(self, future: 'Future[Any]') -> None:
        if future.exception() is not None:
            self._backlog_until = -inf
        self._unfinished -= 1
        if not self._unfinished:
            self._runtime.schedule()

    async def record_time(self) -> None:
        """Record the time before this node stops, if a timer or a lease waits.

        Followers do that, too: if all nodes stop together, the entry needs them for its commit.
        """
        runtime = self._runtime
        state = self._runtime.state
        if state.leader is None or runtime.applier.schedule.next_time == inf:
            return
        if cluster_time(state) - state.log.time_at(state.commit_index) > CLOCK_TOLERANCE:
            timeout = runtime.settings.election_timeout
            with suppress(ConsensualError):  # the time is then as old as after a crash
                await self._commands.submit(RUN_DUE, 'null', timeout, is_urgent=True).future

    def index_advanced(self) -> None:
        """Plan again if a command has set an earlier timer. The next turn may be far away."""
        if self._runtime.applier.schedule.next_time < self._planned:
            self._runtime.schedule()

    def handle_stop(self, _error: ConsensualError) -> None:
        """Send no further command, because the node stops."""
        self._planned = -inf
        self._timer.set(None)
