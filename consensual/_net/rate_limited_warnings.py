"""Warnings that unauthorised requests can cause, limited so that they cannot fill the log."""

from collections.abc import Callable
from time import monotonic

from consensual._host.logs import Throttle, get_logger

INTERVAL, WARNING_LIMIT = 60.0, 16
"""Seconds until the same warning is logged again, and the maximum number of distinct warnings in
that time."""

logger = get_logger('consensual.http')


class RateLimitedWarnings:
    """Logs each warning at most once in `INTERVAL` seconds, and counts the suppressed ones.

    clock: returns the time in seconds.
    """

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._throttle = Throttle(INTERVAL, WARNING_LIMIT, clock)

    def log(self, text: str) -> None:
        """Log or suppress a warning. Add how many were suppressed since the last one was logged."""
        if (count := self._throttle.admit(text)) is None:
            return
        suffix = f' (warnings suppressed before this one: {count})' if count else ''
        logger.warning('%s%s', text, suffix)
