"""Counts the requests and connections refused at a node's limits, for its metrics and problems."""

from collections.abc import Callable, Iterator, Mapping
from math import inf
from typing import Literal

from consensual import raft

Limit = Literal['requests', 'responses', 'calls', 'connections']

PROBLEM_TIME = 30.0
"""Seconds for which the node reports the problem `refusals` after its latest refusal."""

_TEXTS: Mapping[Limit, tuple[str, str]] = {
    'requests': (
        'is refusing requests because other requests are using all the memory reserved for them',
        'Send fewer large requests at a time, or give the node more memory.',
    ),
    'responses': (
        'is refusing large reads or disconnecting clients because too many responses are unread',
        'Read large results in pages, and check for clients that are hanging.',
    ),
    'calls': ('is refusing calls because too many are in progress', 'Make fewer calls at a time.'),
    'connections': (
        'is refusing clients because too many are connected',
        "Share connections, or raise the node's limit on open files (ulimit -n).",
    ),
}
"""What the node refuses at each limit, and the advice."""


class Refusals:
    """Records the number of refusals at each of a node's limits, and the time of the latest.

    clock: returns a monotonic time in seconds, which decides when a problem expires.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._counts = dict.fromkeys(_TEXTS, 0)
        self._latest = dict.fromkeys(_TEXTS, -inf)

    def add(self, limit: Limit) -> None:
        """Count a refusal."""
        self._counts[limit] += 1
        self._latest[limit] = self._clock()

    def check(self, name: str) -> 'Iterator[raft.Problem | raft.Gauge]':
        """Yield each limit's metric, and a problem if it was just hit. `name` is the node id."""
        for limit, (what, advice) in _TEXTS.items():
            yield raft.Gauge(f'refused_{limit}_total', self._counts[limit])
            if self._clock() - self._latest[limit] < PROBLEM_TIME:
                yield raft.Problem('refusals', f'{name} {what}.', advice)
