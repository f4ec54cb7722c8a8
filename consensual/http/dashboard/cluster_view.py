"""What the web page shows of a cluster: its members, problems, events, and recent activity.

While a page is open, this node asks all members for reports about once a second, however many pages
are open. The node's own status is always up to date, so the page shows a new leader at once.
"""

import time
from asyncio import Task, create_task, gather, get_running_loop, sleep
from collections import deque
from collections.abc import Mapping
from typing import Any, Optional

from msgspec import Struct, to_builtins
from yarl import URL

from consensual import raft
from consensual.http.dashboard.members import (
    Member,
    describe_changes,
    find_problems,
    make_members,
    name_of,
)
from consensual.raft import MemberReport, NodeStatus
from consensual.raft.errors import ConsensualError

INTERVAL = 1.0
"""Seconds between two collections of reports."""

IDLE_TIME = 10.0
"""Seconds without an open page after which no reports are collected any more."""

MAX_GAP = 10.0
"""Seconds between two reports of a member, above which no point is computed from them."""

POINTS_KEPT, EVENTS_KEPT = 240, 60
"""How many of the latest plot points, and of the latest events, are kept."""


class Event(Struct, frozen=True):
    """An event for the page. `time` is in seconds since 1970."""

    time: float
    text: str
    is_bad: bool


class Point(Struct, frozen=True, array_like=True):
    """A point in the plots: what happened between two collections of reports.

    time: the time of the later collection, in seconds since 1970.
    commands: commands per second that this node has applied.
    latency: mean seconds that the leader took to commit an entry; None if no commit is known.
    """

    time: float
    commands: float
    latency: Optional[float]


class ClusterView:
    """Collects the reports of all members while `read` is called regularly."""

    def __init__(self, node: 'raft.Node') -> None:
        self._node = node
        self._task: Optional[Task[None]] = None
        self._read_at = 0.0
        # For each member's name, its last successful report and the time at which that arrived.
        self._reports: dict[str, tuple[float, MemberReport]] = {}
        self._errors: dict[str, str] = {}  # why members did not report in the last collection
        self._has_asked = False  # whether `_task` has completed its first collection
        self._events: deque[Event] = deque(maxlen=EVENTS_KEPT)
        self._points: deque[Point] = deque(maxlen=POINTS_KEPT)
        # The status and the members at the last update. Events are derived from their changes.
        self._last: tuple[NodeStatus, Mapping[str, Member]]
        self._last = NodeStatus(node.url, '', 'detached'), {}
        self._problems: list[str] = []

    async def close(self) -> None:
        """Stop collecting reports."""
        if self._task is not None:
            self._task.cancel()
            await gather(self._task, return_exceptions=True)

    def read(self) -> dict[str, Any]:
        """Return what the page shows, as JSON types. Collect reports for the next calls."""
        self._read_at = get_running_loop().time()
        if self._task is None:
            self._task = create_task(self._collect_regularly())
        status = self._node.status
        members, problems = self._update(status)
        return {
            'url': str(status.url),
            'leader': name_of(status.leader) or None,
            'term': status.term,
            'commit_index': status.commit_index,
            'voters': len(status.voters),
            'is_stable': status.stable,
            'members': to_builtins([*members.values()]),
            'problems': problems,
            'events': to_builtins([*self._events]),
            'points': to_builtins([*self._points]),
        }

    def _update(self, status: NodeStatus) -> tuple[Mapping[str, Member], list[str]]:
        """Return the members and the problems. Record events for the changes since the last call.

        No events are recorded until `_task` has collected reports once. Example: a member is down,
        and the page is closed, which ends the task and clears `_errors`. When the page is opened
        again, the member has no error yet. An event would wrongly say that it has recovered.
        """
        now = get_running_loop().time()
        members = make_members(status, self._node.metrics(), self._reports, self._errors, now)
        problems = find_problems(status, members)
        if not self._has_asked:
            return members, problems
        for text in describe_changes(*self._last, status, members):
            self._add_event(text)
        for text in problems:
            if text not in self._problems:
                self._add_event(text, is_bad=True)
        if self._problems and not problems:
            self._add_event('There are no problems any more.')
        self._last, self._problems = (status, members), problems
        return members, problems

    def _add_event(self, text: str, *, is_bad: bool = False) -> None:
        self._events.append(Event(round(time.time(), 1), text, is_bad))

    async def _collect_regularly(self) -> None:
        loop = get_running_loop()
        try:
            while loop.time() - self._read_at < IDLE_TIME:
                began_at = loop.time()
                try:
                    self._record(await self._node.operations.report_members())
                except ConsensualError as error:  # the node was stopped: the page says so
                    self._node.logger.debug('no reports of the members: %s', error)
                self._has_asked = True
                self._update(self._node.status)
                await sleep(began_at + INTERVAL - loop.time())
        finally:
            self._task, self._errors, self._has_asked = None, {}, False

    def _record(self, reports: Mapping[URL, MemberReport]) -> None:
        """Keep the reports, and add a point for what has happened since the last collection."""
        now = get_running_loop().time()
        before = dict(self._reports)
        self._errors = {name_of(url): it.error for url, it in reports.items() if it.error}
        for url, report in reports.items():
            if not report.error:
                self._reports[name_of(url)] = now, report
        for former_member in self._reports.keys() - set(map(name_of, reports)):
            del self._reports[former_member]
        status = self._node.status
        own_work = _work_between(before, self._reports, name_of(status.url))
        if own_work is None:
            return
        latency = None
        leader_work = _work_between(before, self._reports, name_of(status.leader))
        if leader_work is not None and leader_work['commits'] > 0:
            latency = round(leader_work['commit_seconds'] / leader_work['commits'], 5)
        rate = own_work['commands'] / own_work['seconds']
        self._points.append(Point(round(time.time(), 1), round(rate, 1), latency))


def _work_between(
    before: Mapping[str, tuple[float, MemberReport]],
    after: Mapping[str, tuple[float, MemberReport]],
    name: str,
) -> Optional[dict[str, float]]:
    """Return by how much each counter of the member `name` has grown between two reports.

    The key 'seconds' has the time between the reports. Returns None if the growth is unknown.
    """
    if name not in before or name not in after:
        return None
    (old_time, old), (new_time, new) = before[name], after[name]
    if not 0 < new_time - old_time <= MAX_GAP:  # no new report has arrived, or the old one is stale
        return None
    growth = {key: value - old.activity.get(key, 0) for key, value in new.activity.items()}
    if not growth or min(growth.values()) < 0:  # after a restart, a node counts from zero again
        return None
    return growth | {'seconds': new_time - old_time}
