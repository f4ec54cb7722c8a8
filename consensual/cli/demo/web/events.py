"""The list of events on the page of `demo --web`, such as "S1 is the leader of term 2".

Changes of a node's status become events, too: see `describe_changes`.
"""

import asyncio
from collections import deque
from collections.abc import Iterator, Mapping

from msgspec import Struct

from consensual.cli.demo.network import name_of, names_of
from consensual.raft import NodeStatus, errors

EVENTS_KEPT = 200
"""Number of recent events that are kept, so that a page opened later can show them."""


class Event(Struct, frozen=True, gc=False):
    """An event for the list on the page.

    number: 1 for the first event, 2 for the second one, and so on.
    seconds: time since the start of the demo.
    is_bad: whether the event reports a failed call.
    """

    number: int
    seconds: float
    text: str
    is_bad: bool


class Events:
    """The most recent events, oldest first.

    count: the number of events so far, including those that are not kept any more.
    """

    def __init__(self) -> None:
        self.count = 0
        self._last: deque[Event] = deque(maxlen=EVENTS_KEPT)
        self._start_time = asyncio.get_running_loop().time()

    def add(self, text: str, *, is_bad: bool = False) -> None:
        """Record an event."""
        self.count += 1
        seconds = asyncio.get_running_loop().time() - self._start_time
        self._last.append(Event(self.count, round(seconds, 2), text, is_bad))

    def since(self, count: int) -> list[Event]:
        """Return the events after the first `count` events."""
        return [event for event in self._last if event.number > count]


_FAILURES: Mapping[type[errors.ConsensualError], str] = {
    errors.NoLeader: 'not done, because the node found no leader in time',
    errors.NodeStopped: 'not done, because a node was killed',
    errors.NotMember: 'not done, because the node is not a member',
    errors.AlreadyMember: 'not done, because the node is already a member',
    errors.NodeUnreachable: 'not done, because a node does not reply: heal or restart it',
    errors.AttachFailed: 'not done, because the node did not catch up in time',
    errors.MembershipChangeInProgress: 'not done, because another membership change is in progress',
    errors.OutcomeUnknown: 'the outcome is unknown: it may still be committed, or never',
}
"""The page's words for errors. Their own messages advise on Python calls and shell commands."""


def describe_failure(error: errors.ConsensualError) -> str:
    """Return why a call has failed, for somebody who has only the buttons of the page."""
    for kind in type(error).__mro__:
        if kind in _FAILURES:
            return _FAILURES[kind]
    return str(error)


def describe_changes(before: NodeStatus, after: NodeStatus) -> Iterator[str]:
    """Yield a text for each change between two statuses of a node."""
    name = name_of(after.url)
    if after.role != before.role:
        yield from _role_changes(name, before, after)
    # Only the leader reports changes of the membership. Otherwise every member would repeat them.
    if after.role != 'leader' or before.role != 'leader':
        return
    new_learners = set(names_of(after.learners)) - set(names_of(before.learners))
    if new_learners:
        yield f'catching up as learners: {_comma_separated(new_learners)}'
    if before.stable and not after.stable:
        yield 'joint consensus: commits need a majority of both the old and the new voters'
    if after.stable and set(after.voters) != set(before.voters):
        yield f'voters: {_comma_separated(set(names_of(after.voters)))}'


def _role_changes(name: str, before: NodeStatus, after: NodeStatus) -> Iterator[str]:
    """Yield a text for a new role, except for a candidate that becomes a follower."""
    match after.role:
        case 'leader':
            yield f'{name} is the leader of term {after.term}'
        case 'pre_candidate':
            yield f'{name} has no leader and is requesting pre-votes for term {after.term + 1}'
        case 'candidate':
            yield f'{name} is a candidate in term {after.term}'
        case 'detached':
            yield f'{name} is detached and keeps its log'
        case 'follower' if before.role == 'leader' and after.term == before.term:
            yield f'{name} cannot reach a majority and steps down'
        case 'follower' if before.role == 'leader':
            yield f'{name} has seen the higher term {after.term} and steps down'
        case 'follower' if before.role == 'detached':
            yield f"{name} is receiving the leader's log"


def _comma_separated(names: set[str]) -> str:
    return ', '.join(sorted(names))
