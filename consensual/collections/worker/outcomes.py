"""What the exception of a handler means for its job."""

import logging
from traceback import format_exception_only
from typing import Any

from consensual import QuotaExceeded
from consensual.collections.jobs import LEASE_ENDED, Delivery, Outcome, Retry, check_seconds

MAX_ERROR = 1000
"""Maximum number of characters of an error that the queue stores."""

LOST = Outcome('failed', error=LEASE_ENDED)
"""The outcome of an attempt that was cancelled because its lease could not be renewed."""

logger = logging.getLogger('consensual')


class Postponement(Outcome):
    """A failure that the quota has caused. It has a command of its own; see `sources.release`."""


class FailJob(Exception):
    """Raise this in a handler to fail its job for good: `FailJob('no address')`."""


class RetryJob(Exception):
    """Raise this in a handler to name the seconds until the next attempt. This attempt counts."""

    def __init__(self, delay: float, reason: str = '') -> None:
        self.delay = max(float(delay), 0.0)
        self.reason = reason
        check_seconds('delay', self.delay)
        super().__init__(delay, reason)

    def __str__(self) -> str:
        return self.reason or f'after {self.delay:g} s'


def outcome_of(error: BaseException, retry: Retry | None) -> Outcome:
    """Return the outcome of an attempt that has raised an exception."""
    text = ''.join(format_exception_only(error)).removeprefix(f'{__name__}.').strip()
    is_explicit = isinstance(error, FailJob | RetryJob)
    cls = Postponement if not is_explicit and _is_caused_by_quota(error) else Outcome
    return cls(
        'hopeless' if isinstance(error, FailJob) else 'failed',
        error=text.encode(errors='backslashreplace').decode()[:MAX_ERROR],
        retry=retry,
        delay=error.delay if isinstance(error, RetryJob) else None,
    )


def _is_caused_by_quota(error: BaseException, depth: int = 20) -> bool:
    """Return whether that is a `QuotaExceeded`, or was raised from one. Causes can form a cycle."""
    if isinstance(error, QuotaExceeded):
        return True
    if depth == 0:
        return False
    if isinstance(error, BaseExceptionGroup):
        return all(_is_caused_by_quota(each, depth - 1) for each in error.exceptions)
    return error.__cause__ is not None and _is_caused_by_quota(error.__cause__, depth - 1)


def log_failure(delivery: Delivery[Any], outcome: Outcome, error: BaseException) -> None:
    """Warn of an attempt that has raised an exception."""
    if isinstance(outcome, Postponement):
        text = (
            'the quota has ended attempt %d of job %d, which goes back uncounted unless it has '
            'only one. If it puts jobs into its own queue, use a second queue for them: %s'
        )
        logger.warning(text, delivery.attempt, delivery.id, outcome.error)
        return
    text = 'attempt %d of job %d has failed: %s'
    logger.warning(text, delivery.attempt, delivery.id, outcome.error, exc_info=error)
