"""Estimates a node's outstanding work, for admission control (docs/design.md, "Overload").

A command that is in the log can no longer be refused, and it delays all later commands, including
lease renewals. So a node proposes only as many commands as it can apply in `WINDOW` seconds, and
only commands that are likely to complete before their deadline. The others wait in a `SendQueue`.
"""

from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Iterator, Mapping
from math import inf

from consensual.raft.core import backpressure
from consensual.raft.core.command_batches import MAX_LENGTH
from consensual.raft.core.messages import Pressure
from consensual.raft.core.state import State
from consensual.raft.driver.apply.applier import Applier
from consensual.raft.driver.apply.component import Component
from consensual.raft.driver.apply.entries import AppliedCommands
from consensual.raft.overview import Gauge, Problem

WINDOW = 0.25
"""Limit on the work that a node has proposed but not yet applied, in estimated seconds.

The last command that is admitted may exceed the limit.
"""

FIRST_COST = WINDOW / MAX_LENGTH
"""The assumed cost of a command in seconds, until a command with that name has been measured."""

SAMPLE_TIME = 0.05
"""Seconds between updates of the cost estimates while the node is applying without a break."""

REPORT_TIME = 60.0
"""The node reports the problem `overload` for this many seconds after load caused a refusal."""

HANG_ADVICE = (
    'Later commands wait too. If it does not return, check what it awaits, and see "A command that '
    'kills or freezes the nodes" in the manual.'
)
"""What to do about a handler that `Applier.explain_wait` has named."""


class Workload(Component):
    """Measures how long committed entries wait to be applied, and how long each command takes.

    All times are measured by `clock`. Costs are elapsed time, so they include whatever else the
    event loop does while commands are waiting.

    costs: a moving average of the seconds needed to apply a command, by command name.
    is_log_full: whether the leader has signalled backpressure, so that this node admits only urgent
        commands. The leader itself ignores urgency: at `Pressure.FULL`, it rejects all proposals.
    """

    def __init__(self, loop: AbstractEventLoop, applier: Applier) -> None:
        self._loop = loop
        self._applier = applier
        self.costs: dict[str, float] = {}
        self.is_log_full = False
        # How many commands each average in `costs` is based on. Older commands count for less.
        self._weights: dict[str, float] = {}
        # The groups of entries that are not applied yet, as (last index, time of the commit).
        self._committed: deque[tuple[int, float]] = deque()
        # The current cost sample: its start time, and the count and names of the commands in it.
        self._started_at = 0.0
        self._count = 0
        self._actions = set[str]()
        self._refusals = 0
        self._refused_at = -inf
        self._blamed_by = -inf  # a handler that had started by this time has made a call fail

    def clock(self) -> float:
        """Return the event loop's time, minus all pauses for copying the state.

        The timeouts of calls exclude these pauses, too.
        """
        return self._loop.time() - self._applier.captures.paused_time()

    @property
    def delay(self) -> float:
        """How many seconds the oldest committed entry has been waiting to be applied; 0 if none."""
        return self.clock() - self._committed[0][1] if self._committed else 0.0

    def add_committed(self, last_index: int) -> None:
        """Record that the entries up to `last_index` are committed, and waiting to be applied."""
        # After a restart, the core reports entries that were already applied. Ignore those.
        if last_index <= self._applier.applied_index:
            return
        now = self.clock()
        if not self._committed:
            self._started_at = now
        self._committed.append((last_index, now))

    def commands_applied(self, _index: int, applied: AppliedCommands) -> None:
        """Count the applied commands in the current cost sample."""
        self._count += len(applied.actions)
        self._actions.update(applied.actions)

    def index_advanced(self) -> None:
        """Drop applied entries from the backlog. If the current sample is over, update `costs`."""
        committed = self._committed
        if not committed:
            return
        while committed and committed[0][0] <= self._applier.applied_index:
            committed.popleft()
        seconds = self.clock() - self._started_at
        if not self._count or (committed and seconds < SAMPLE_TIME):
            return
        for action in self._actions:
            # Each sample halves the weight of the earlier ones, so one slow call is soon forgotten.
            earlier = self._weights.get(action, 0.0) / 2
            weight = self._weights[action] = earlier + self._count
            self.costs[action] = (earlier * self.costs.get(action, 0.0) + seconds) / weight
        self._started_at += seconds
        self._count = 0
        self._actions.clear()

    def was_reset(self) -> None:
        """Forget the backlog, because the log was erased."""
        self._committed.clear()

    def was_restored(self, _index: int, _sessions: Mapping[int, object]) -> None:
        """Restart the sample's clock, so that the restore is not charged to the next command."""
        self._started_at = self.clock()

    def count_refusal(self, *, is_from_load: bool) -> None:
        """Count a call that fails with `Overloaded`.

        is_from_load: whether load was the cause. Only then is the problem `overload` reported.
        """
        self._refusals += 1
        if is_from_load:
            self._refused_at = self._loop.time()

    def blame_handler(self, timeout: float) -> str:
        """Name the async handler that has run for half of a failed call's timeout, or return ''.

        The node then reports the problem `processor`, until that handler returns.
        """
        started_by = self._loop.time() - timeout / 2
        self._blamed_by = max(self._blamed_by, started_by)
        return self._applier.explain_wait(started_by)

    def inspect(self, state: State) -> Iterator[Problem | Gauge]:
        """Yield the problems and measurements; see `Node.inspect`."""
        pressure = backpressure.own_pressure(state)
        yield Gauge('backlog_seconds', self.delay)
        yield Gauge('refused_commands_total', self._refusals)
        yield Gauge('log_bytes', state.log.total_size)
        yield Gauge('log_pressure', pressure.value)
        wait = self._applier.explain_wait(self._blamed_by)
        if wait:
            yield Problem('processor', f'{wait}.', HANG_ADVICE)
        # Report `overload` during a hang, too. If slow handlers follow each other, `processor`
        # comes and goes, and only `overload` lasts long enough for an alert.
        if self._loop.time() - self._refused_at < REPORT_TIME:
            advice = (
                "Send fewer commands, or make their handlers faster. If a member's log is full or "
                'its disk is hanging, fix that first.'
            )
            yield Problem(
                'overload',
                f'{state.id} has refused commands in the last minute: they are arriving faster '
                'than they can be applied.',
                f'First find out why {wait}.' if wait else advice,
            )
        if pressure is not Pressure.LOW:
            yield Problem(
                'log',
                f'The log of {state.id} is full: its disk, its snapshot or a handler is slow.',
                'Commands are refused while this node is the leader or is needed for a majority. '
                'If it is hanging, restart it.',
            )
