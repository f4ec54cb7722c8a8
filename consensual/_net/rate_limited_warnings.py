"""Warnings that unauthorised requests can cause, limited so that they cannot fill the log."""

from collections.abc import Callable
from logging import getLogger
from time import monotonic

INTERVAL, WARNING_LIMIT = 60.0, 16
"""Seconds until the same warning is logged again, and the largest number of different warnings in
that time."""

logger = getLogger('consensual.http')


class RateLimitedWarnings:
    """Logs each warning at most once in `INTERVAL` seconds, and counts the suppressed ones.

    clock: returns the time in seconds.
    """

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self._logged: dict[str, float] = {}  # the time of each recent warning, by text
        self._suppressed = 0

    def log(self, text: str) -> None:
        """Log or suppress a warning. Add how many were suppressed since the last one was logged."""
        now = self._clock()
        self._logged = {
            logged: time for logged, time in self._logged.items() if now - time < INTERVAL
        }
        if text in self._logged or len(self._logged) >= WARNING_LIMIT:
            self._suppressed += 1
            return
        self._logged[text] = now
        count, self._suppressed = self._suppressed, 0
        suffix = f' (warnings suppressed before this one: {count})' if count else ''
        logger.warning('%s%s', text, suffix)
