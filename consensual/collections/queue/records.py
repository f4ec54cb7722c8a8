"""The public records of a `Queue`: what its callers pass and get."""

from dataclasses import dataclass, field
from typing import Any, Generic, Literal, TypeVar

from consensual.raft.guards.seconds import refuse_timedelta

T = TypeVar('T')

MAX_DELAY = 1e8
"""The longest pause between two attempts, and the longest time to keep a result, in seconds."""


@dataclass(frozen=True)
class Delivery(Generic[T]):
    """A job that a worker has taken.

    id: the number that `put` returned. It is the same in each delivery of the job, so it can
        serve as an idempotency key. It is unique only within its queue.
    attempt: the attempt number, starting at 1.
    token: the fencing token. It is greater than the token of any earlier delivery from this queue.
    """

    item: T = field(repr=False)
    id: int
    attempt: int
    token: int


@dataclass(frozen=True)
class QueueSizes:
    """The number of jobs in each state."""

    ready: int
    delayed: int
    taken: int
    failed: int


@dataclass(frozen=True)
class JobStatus:
    """The status of a job in a queue.

    state: the job's state. 'done' and 'cancelled' are reported only for the period given by
        `put(keep=…)`. Otherwise, a job that has left the queue is 'gone', like one that never
        existed.
    error: the error from the last failed or postponed attempt, even once the job is done. It is
        'aborted' while an aborted job is still taken, and after its handler has been stopped.
    result: the return value of the `work` handler, if the state is 'done'.
    """

    state: Literal['ready', 'delayed', 'taken', 'failed', 'done', 'cancelled', 'gone']
    attempts: int = 0
    error: str = ''
    result: Any = None

    def __repr__(self) -> str:
        start = f'JobStatus(state={self.state!r}, attempts={self.attempts}, error={self.error!r}'
        return f'{start}, result={self.result!r:.200})'


@dataclass(frozen=True)
class FailedJob(Generic[T]):
    """A dead letter: a job that has failed permanently. It is kept until you retry or drop it.

    error: the type, message and notes of the exception in its last attempt. To also store where it
        was raised, have the handler call `error.add_note(traceback.format_exc(-3))`.
    time: when that attempt failed, by the cluster's clock (`Context.time`); None if that was not
        recorded.
    """

    item: T = field(repr=False)
    id: int
    attempts: int
    error: str
    time: float | None


@dataclass(frozen=True, kw_only=True)
class Retry:
    """A retry policy for jobs: exponential backoff with jitter.

    By default, the delays are 5, 20, 80 and 320 s, plus up to 50 % jitter.

    delay: seconds to wait after the first attempt. A delay is never shorter than the queue's
        `retry_delay`.
    factor: the multiplier from one delay to the next.
    max_delay: the longest delay, in seconds. If `delay` is above an hour, raise this, too.
    spread: the jitter. Each delay is lengthened by up to this fraction, so that jobs are not all
        retried at the same time.
    attempts: overrides the queue's `max_attempts`, unless it is None. For no limit, pass `10**9`.

    The nodes compute the delays from these fields, so a subclass cannot override `delay_after`.
    """

    delay: float = 5.0
    factor: float = 4.0
    max_delay: float = 3600.0
    spread: float = 0.5
    attempts: int | None = None

    def __post_init__(self) -> None:
        try:
            check_seconds('delay', self.delay)
            check_seconds('max_delay', self.max_delay)
        except TypeError:  # only then, because nodes decode a policy for each request of a worker
            refuse_timedelta('delay', self.delay)
            refuse_timedelta('max_delay', self.max_delay)
            raise
        if not (1 <= self.factor <= 1000 and 0 <= self.spread <= 1):
            raise ValueError(f'invalid {self}: pass a factor of 1 to 1000, and a spread of 0 to 1')
        if self.attempts is not None and self.attempts < 1:
            raise ValueError(f'invalid attempts {self.attempts}: pass at least 1, or None')

    def delay_after(self, attempt: int, id: int) -> float:  # noqa: A002
        """Return the delay in seconds between the given attempt of a job and the next one."""
        delay = float(self.delay)
        # Multiply in a loop so that all nodes get the same result: `**` rounds differently on some
        # platforms.
        for _ in range(min(attempt - 1, 1000)):
            delay *= self.factor
        # Deterministic jitter by Fibonacci hashing: consecutive ids get very different fractions.
        share = (id + attempt) * 40503 % 65536 / 65536
        return min(delay, self.max_delay) * (1 + self.spread * share)


def check_seconds(name: str, seconds: float) -> None:
    """Raise `ValueError` unless `seconds` is between 0 and `MAX_DELAY`."""
    if not 0 <= seconds <= MAX_DELAY:
        raise ValueError(f'invalid {name} {seconds!r}: pass 0 to {MAX_DELAY:g} seconds')
