"""Logs a node's problems when they have lasted, and again when they have ended.

An async handler that hangs causes several problems, but gets one warning, which names it.
"""

from collections.abc import Callable
from math import inf

from consensual._host.logs import describe_error
from consensual.raft.core.configuration import NodeId
from consensual.raft.driver.apply.running import RunningHandler
from consensual.raft.driver.problems import describe_unlisted_voter
from consensual.raft.driver.runtime import RaftRuntime
from consensual.raft.driver.workload import HANG_ADVICE, REPORT_TIME
from consensual.raft.overview import Problem

TICKS_PER_CHECK = 30
"""A plain node checks its problems at every 30th tick, which is normally every 30 s.

That is rare enough for the brief outages in an application's tests to cause no warnings. Counting
ticks instead of seconds keeps the checks from dominating the idle time if heartbeats are long.
"""

LOGGED_ELSEWHERE = frozenset(
    {
        'failed',
        'waiting',
        'detached',
        'leader',
        'cluster',
        'snapshot',
        'state',
        'storage',
        'url',
        'history',
    }
)
"""The kinds of problems that the node logs at the moment when they arise."""

CAUSED_BY_HANG = frozenset({'overload', 'log', 'stuck'})
"""The kinds of problems that follow if a handler does not return."""

SLOW_HANDLER = 30.0
"""Seconds after which a node warns of an async handler, even if no call has failed."""

BACKOFF_TIME = 3600.0
"""Seconds after a warning about a handler during which the next one needs twice as long a wait."""


class _HangWarnings:
    """Warns once of a call of an async handler that has not returned.

    A handler that is merely slow would cause a warning at each call. So each warning doubles the
    wait before the next one about that handler: with calls of 100 s, the node warns after 30 s of
    the first and after 60 s of the second, and then only if a call lasts for 120 s.
    """

    def __init__(self, runtime: RaftRuntime) -> None:
        self._runtime = runtime
        # By the sentence that names a handler: the number of its warnings, and the latest's time.
        self._warnings: dict[str, tuple[int, float]] = {}
        self._warned_of: RunningHandler | None = None
        self._seen_at = -inf  # when `_warned_of` was last found running

    @property
    def is_recent(self) -> bool:
        """Whether the problems that a logged hang has caused may still be reported."""
        return self._runtime.loop.time() - self._seen_at < 2 * REPORT_TIME

    def check(self, *, has_call_failed: bool = False) -> None:
        """Warn of the running handler if it is overdue, or if a call has failed because of it."""
        running = self._runtime.applier.running
        if running is None:
            return
        now = self._runtime.loop.time()
        if running is self._warned_of:
            self._seen_at = now
            return
        wait = self._runtime.applier.explain_wait(now)
        count, warned_at = self._warnings.get(wait, (0, -inf))
        if now - warned_at > BACKOFF_TIME:
            count = 0
        seconds = now - running.started_at
        is_due = seconds >= SLOW_HANDLER * 2**count or (has_call_failed and not count)
        if wait and is_due:
            self._runtime.logger.warning('after %.0f s, %s. %s', seconds, wait, HANG_ADVICE)
            self._warnings[wait] = count + 1, now
            self._warned_of = running
            self._seen_at = now


class ProblemLog:
    """Logs each problem once, when two consecutive checks have found it."""

    def __init__(self, runtime: RaftRuntime, find_problems: Callable[[], list[Problem]]) -> None:
        self._runtime = runtime
        self._logger = runtime.logger
        self._find_problems = find_problems
        self._hang_warnings = _HangWarnings(runtime)
        self._voters_at_start: set[NodeId] = set()
        self._ticks = 0  # since the last check
        self._checked_at = -inf
        self._has_failed = False  # whether the last check raised
        # The texts of the problems that the last check found, and of those that are logged.
        self._found: set[str] = set()
        self._logged: set[str] = set()

    def handle_loaded(self) -> None:
        """Note the voters that the node's stored data names."""
        self._voters_at_start = self._find_voters()

    def tick(self) -> None:
        """Look for a hanging handler, and check the problems if that is due."""
        self._hang_warnings.check()
        self._ticks += 1
        if self._ticks >= TICKS_PER_CHECK:
            self.check()

    def check(self) -> None:
        """Log the problems that have lasted since the previous check, and those that have ended."""
        self._ticks = 0
        try:
            problems = self._find_problems()
        except Exception as error:  # noqa: BLE001 - a custom storage may raise anything
            if not self._has_failed:
                self._logger.warning(
                    '%s cannot log its problems, because node.problems() raises %s',
                    self._runtime.address.id,
                    describe_error(error),
                )
            self._has_failed = True
            return
        self._has_failed = False
        found = {it.text: it for it in problems if it.kind not in LOGGED_ELSEWHERE}
        for text in sorted(self._logged - found.keys()):
            self._logger.info('no longer a problem: %s', text)
        self._logged &= found.keys()
        lasting = [it for text, it in found.items() if text in self._found]
        self._log_new(lasting)
        self._found = {*found}
        self._checked_at = self._runtime.loop.time()

    def _log_new(self, lasting: list[Problem]) -> None:
        has_call_failed = any(problem.kind == 'processor' for problem in lasting)
        self._hang_warnings.check(has_call_failed=has_call_failed)
        # The backoff may delay the warning of a hang, whose effects must not take its place.
        is_hanging = has_call_failed and bool(self._runtime.applier.explain_wait(self._checked_at))
        is_explained = is_hanging or self._hang_warnings.is_recent
        for problem in lasting:
            if problem.text in self._logged or problem.kind == 'processor':
                continue
            if is_explained and problem.kind in CAUSED_BY_HANG:
                continue
            self._logged.add(problem.text)
            if self._is_caused_by_join(problem):
                self._logger.info('%s', str(problem))
            else:
                self._logger.warning('%s', str(problem))

    def _is_caused_by_join(self, problem: Problem) -> bool:
        """Return whether the problem is that the peers lack a voter that is new since the start.

        That follows every correct join, because only a restart can change a fixed list of peers.
        """
        state = self._runtime.state
        if state.settings.finds_peers:
            return False
        new_voters = self._find_voters() - self._voters_at_start
        return any(problem.text == describe_unlisted_voter(it, state.id) for it in new_voters)

    def _find_voters(self) -> set[NodeId]:
        return {voter.id for voter in self._runtime.state.configuration.all_voters}
