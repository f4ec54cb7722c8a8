"""Keeps Python's garbage collector from blocking the event loop for an election timeout.

A full collection scans every object that is not frozen, which takes about a second for a million
jobs. Reference counting still frees a frozen object, unless it is part of a cycle.
"""

import gc
from collections.abc import Callable, Mapping
from time import thread_time

MAX_PAUSE = 0.05
"""Seconds of CPU time from which a full collection freezes its survivors."""

THAW_INTERVAL = 100
"""One in so many slow collections thaws all objects instead, so that no cycle leaks for ever."""


def freeze_objects() -> None:
    """Exclude all live objects from later collections."""
    gc.collect()
    gc.freeze()


class PauseLimit:
    """A callback for `gc.callbacks`, which freezes a growing state in portions.

    Use it only for a state without cycles: a deleted part of any other could stay for a long time.
    """

    def __init__(self, clock: Callable[[], float] = thread_time) -> None:
        self._clock = clock
        self._began_at = 0.0
        self._slow_collections = 0

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        """Time a full collection, and act on a slow one."""
        if info['generation'] < 2:
            return
        if phase == 'start':
            self._began_at = self._clock()
        elif self._clock() - self._began_at > MAX_PAUSE:
            self._slow_collections += 1
            if self._slow_collections % THAW_INTERVAL:
                gc.freeze()
            else:
                gc.unfreeze()
