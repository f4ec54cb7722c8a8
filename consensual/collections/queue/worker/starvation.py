"""`StarvationDetector`: notices that a worker does nothing but postpone the same jobs.

A postponed job returns to its old place in the queue. If the first of many postponed jobs is due
again before the last has been tried, the jobs behind them never start.

The detector sees only the worker's reports. A query or a timer of its own would cost requests, and
change the course of seeded simulations.
"""

from math import inf

STARVATION_TIME = 60.0
"""Seconds for which a worker may only postpone the same jobs, before it logs a warning."""


class StarvationDetector:
    """Follows a *streak*: a series of postponements, with no other outcome or pause between."""

    def __init__(self) -> None:
        self.streak: set[int] = set()  # the ids of its jobs; empty if there is no streak
        self._deadline = inf  # when the streak counts as starvation; `inf` after the warning

    def end_streak(self) -> None:
        """Note that the worker has done something else, or has had time to spare."""
        self.streak.clear()

    def add_postponement(self, job: int, now: float) -> bool:
        """Extend the streak. Return True, once, if it has reached no further job for too long."""
        if job not in self.streak:
            # The worker still advances, as through a backlog in which each job is postponed once.
            has_warned = bool(self.streak) and self._deadline == inf
            self.streak.add(job)
            if not has_warned:
                self._deadline = now + STARVATION_TIME
            return False
        if now < self._deadline:
            return False
        self._deadline = inf
        return True
