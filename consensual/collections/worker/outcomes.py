"""What the exception of a handler means for its job."""

from traceback import format_exception_only

from consensual.collections.jobs import Outcome, Retry, check_seconds

MAX_ERROR = 1000
"""Maximum number of characters of an error that the queue stores."""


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


def outcome_of(error: BaseException, retry: Retry) -> Outcome:
    """Return the outcome of an attempt that has raised an exception."""
    text = ''.join(format_exception_only(error)).removeprefix(f'{__name__}.').strip()
    return Outcome(
        'hopeless' if isinstance(error, FailJob) else 'failed',
        error=text.encode(errors='backslashreplace').decode()[:MAX_ERROR],
        retry=retry,
        delay=error.delay if isinstance(error, RetryJob) else None,
    )
