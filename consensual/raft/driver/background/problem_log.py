"""Logs a node's problems when they have lasted, and again when they have ended."""

from collections.abc import Callable

from consensual._host.logs import describe_error
from consensual.raft.core.configuration import NodeId
from consensual.raft.driver.problems import describe_unlisted_voter
from consensual.raft.driver.runtime import RaftRuntime
from consensual.raft.overview import Problem

TICKS_PER_CHECK = 30
"""A plain node checks its problems at every 30th tick, which is normally every 30 s.

That is rare enough for the brief outages in an application's tests to cause no warnings. Counting
ticks instead of seconds keeps the cost small beside that of the heartbeats, however long they are.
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


class ProblemLog:
    """Logs each problem once, when two consecutive checks have found it."""

    def __init__(self, runtime: RaftRuntime, find_problems: Callable[[], list[Problem]]) -> None:
        self._runtime = runtime
        self._logger = runtime.logger
        self._find_problems = find_problems
        self._voters_at_start: set[NodeId] = set()
        self._ticks = 0  # since the last check
        self._has_failed = False  # whether the last check raised
        # The texts of the problems that the last check found, and of those that are logged.
        self._found: set[str] = set()
        self._logged: set[str] = set()

    def handle_loaded(self) -> None:
        """Note the voters that the node's stored data names."""
        self._voters_at_start = self._find_voters()

    def tick(self) -> None:
        """Check the problems if `TICKS_PER_CHECK` ticks have passed since the last check."""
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
        for text, problem in found.items():
            if text in self._found and text not in self._logged:
                self._log(problem)
        self._found = {*found}

    def _log(self, problem: Problem) -> None:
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
