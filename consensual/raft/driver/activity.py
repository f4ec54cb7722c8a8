"""Counts the commands and commits of a node for its `MemberReport`, while reports are requested."""

from asyncio import AbstractEventLoop
from collections.abc import Callable
from typing import Optional

from msgspec import Struct

from consensual.raft.driver.ports import Observer

IDLE_TIME = 15.0
"""Seconds without a call of `read` after which nothing is counted any more."""


class Activity(Struct, frozen=True):
    """Running totals of what a node has done while it was counted. Use the difference of two.

    commands: number of commands that the node has applied.
    commits: number of log entries that the node has committed as the leader.
    commit_seconds: the sum of the times that these entries took from the append to the commit.
    """

    commands: int = 0
    commits: int = 0
    commit_seconds: float = 0.0


class ActivityCounter:
    """An `Observer` that counts only while `read` is called regularly.

    loop: the event loop of the node.
    observe: registers an observer, and returns a function that unregisters it.
    """

    def __init__(
        self, loop: AbstractEventLoop, observe: Callable[[Observer], Callable[[], None]]
    ) -> None:
        self._loop = loop
        self._observe = observe
        self._unregister: Optional[Callable[[], None]] = None
        self._read_at = 0.0
        self._commands = self._commits = 0
        self._commit_seconds = 0.0

    def read(self) -> Activity:
        """Return the counts. Begin to count if this is the first call for some time."""
        self._read_at = self._loop.time()
        if self._unregister is None:
            self._unregister = self._observe(self)
            self._loop.call_later(IDLE_TIME, self._stop_if_idle)
        return Activity(self._commands, self._commits, self._commit_seconds)

    def _stop_if_idle(self) -> None:
        remaining = self._read_at + IDLE_TIME - self._loop.time()
        if remaining > 0:
            self._loop.call_later(remaining, self._stop_if_idle)
        elif self._unregister is not None:
            self._unregister()
            self._unregister = None

    def election_begun(self) -> None:
        """Do nothing: the status shows elections."""

    def entries_committed(self, count: int, seconds: float) -> None:
        """Count entries that were committed. Each took that many seconds."""
        self._commits += count
        self._commit_seconds += count * seconds

    def commands_applied(self, count: int, seconds: float) -> None:  # noqa: ARG002 - of `Observer`
        """Count commands that were applied."""
        self._commands += count

    def written(self, seconds: float) -> None:
        """Do nothing: writes are not counted."""

    def snapshot_taken(self, size: int, seconds: float) -> None:
        """Do nothing: the status shows snapshots."""
