"""`Queue`: a work queue whose jobs come back if a worker fails."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import islice
from math import inf
from typing import Generic, TypeVar

from consensual import (
    ConsensualError,
    Lease,
    at_caller,
    command,
    context,
    on_lease_end,
    query,
    with_timeout,
)
from consensual.collections.holding import hold, insist

T = TypeVar('T')


@dataclass(slots=True)
class Job(Generic[T]):
    """An item in a queue, and how often it was taken."""

    item: T
    priority: int
    attempts: int = 0


@dataclass(frozen=True)
class Delivery(Generic[T]):
    """A job that a worker has taken.

    id: the number that `put` returned. It is the same in each delivery of the job.
    attempt: 1 in the first delivery.
    token: the fencing token. It is greater than that of each earlier delivery.
    """

    item: T
    id: int
    attempt: int
    token: int


@dataclass(frozen=True)
class QueueSizes:
    """The numbers of jobs in each state."""

    ready: int
    delayed: int
    taken: int
    failed: int


def _lowest_id() -> int:
    """Return 0, or after a recovery a number above the ids of all jobs that may have been lost."""
    now = context()
    return now.token - now.index if 'consensual 4' in now.changes else 0


@dataclass(kw_only=True)
class Queue(Generic[T]):
    """A work queue. A job stays in it until a worker has finished it.

    **A job can be delivered more than once**: a worker may fail after its work, and before the
    cluster knows. Make the work safe to repeat, for example with `Delivery.id`.

    max_size: `put` waits while the queue has this many jobs, apart from failed ones.
    max_attempts: a job that was delivered this often is moved to the failed ones. None: never.
    retry_delay: seconds until a job that has come back is delivered again.
    """

    max_size: int | None = None
    max_attempts: int | None = 5
    retry_delay: float = 0.0
    # Each job is in `failed`, or in `jobs` and in exactly one of `ready`, `delayed` and `taken`.
    jobs: dict[int, Job[T]] = field(default_factory=dict)
    ready: list[tuple[int, int]] = field(default_factory=list)  # a heap of (priority, id)
    delayed: dict[int, float] = field(default_factory=dict)  # until when
    taken: dict[Lease, dict[int, None]] = field(default_factory=dict)
    failed: dict[int, Job[T]] = field(default_factory=dict)
    last_id: int = 0

    def __post_init__(self) -> None:
        if any(each is not None and each < 1 for each in (self.max_size, self.max_attempts)):
            raise ValueError('max_size and max_attempts must be at least 1, or None for no limit')

    def _has_room(self) -> bool:
        return self.max_size is None or len(self.jobs) < self.max_size

    @command(when=_has_room)
    def put(self, item: T, *, priority: int = 0, delay: float = 0.0) -> int:
        """Add a job, and return its id. Waits while the queue is full, or has no leader.

        priority: jobs with a lower number are delivered first; equal ones in the order of `put`.
        delay: seconds before which the job is not delivered. It needs a timer meanwhile.
        """
        if not self._has_room():
            raise OverflowError(f'the queue is full: it has {len(self.jobs)} jobs')
        number = max(self.last_id, _lowest_id()) + 1
        self._offer(number, Job(item, priority), delay)
        self.last_id = number
        return number

    def _offer(self, number: int, job: Job[T], delay: float) -> None:
        if delay > 0:
            context().call_later(delay, self.end_delay, number)  # first, because it can raise
            self.delayed[number] = context().time + delay
        else:
            heappush(self.ready, (job.priority, number))
        self.jobs[number] = job

    @command
    def end_delay(self, id: int) -> None:  # noqa: A002
        """Make a delayed job ready. Its timer calls this."""
        if self.delayed.get(id, inf) <= context().time:  # the timer may be from a replaced queue
            del self.delayed[id]
            self._offer(id, self.jobs[id], 0)

    @at_caller
    @asynccontextmanager
    async def take(self, *, timeout: float | None = None, ttl: float = 10.0) -> AsyncIterator[T]:
        """Wait for a job, and work on it: `async with queue.take() as item:`.

        The job is done when the body ends without an exception. It comes back to the queue if the
        body raises or is cancelled, or `ttl` seconds after this process has failed.

        timeout: seconds to wait for a job; None for no limit.

        Raises `TimeoutError`. Raises `LeaseLost` if the lease could not be renewed while the body
        ran: that is cancelled then, and another worker may get the job.
        """
        async with self.receive(timeout=timeout, ttl=ttl) as delivery:
            yield delivery.item

    @at_caller
    @asynccontextmanager
    async def receive(
        self, *, timeout: float | None = None, ttl: float = 10.0
    ) -> AsyncIterator[Delivery[T]]:
        """Like `take`, but yield the item together with its id, attempt and fencing token."""
        holding = hold(
            self, lambda lease, seconds: with_timeout(self.claim, seconds)(lease), timeout, ttl
        )
        async with holding as (lease, delivery):
            yield delivery
            await insist(lambda: self.finish(lease, delivery.id))

    @command(when=lambda self: self.ready)
    def claim(self, lease: Lease) -> Delivery[T]:
        """Wait for a job, and take it with a lease. One lease can hold several jobs."""
        _, number = heappop(self.ready)
        job = self.jobs[number]
        job.attempts += 1
        self.taken.setdefault(lease, {})[number] = None
        return Delivery(job.item, number, job.attempts, context().token)

    @command
    def finish(self, lease: Lease, id: int) -> None:  # noqa: A002
        """Remove a job that is done. Does nothing unless this lease holds it."""
        if self.taken.get(lease, {}).pop(id, False) is None:
            del self.jobs[id]

    @on_lease_end
    def take_back(self, lease: Lease) -> None:
        """Put the jobs of a lease back, or move them to the failed ones."""
        for number in self.taken.pop(lease, ()):
            job = self.jobs[number]
            if self.max_attempts is not None and job.attempts >= self.max_attempts:
                self.failed[number] = self.jobs.pop(number)
                continue
            try:
                self._offer(number, job, self.retry_delay)
            except ConsensualError:  # no timer is left: too early is better than never
                self._offer(number, job, 0)

    @command
    def retry_failed(self, id: int) -> bool:  # noqa: A002
        """Put a failed job back, even if the queue is full; return whether there was one."""
        if (job := self.failed.pop(id, None)) is not None:
            self._offer(id, Job(job.item, job.priority), 0)
        return job is not None

    @command
    def drop_failed(self, id: int) -> bool:  # noqa: A002
        """Remove a failed job for good; return whether there was one."""
        return self.failed.pop(id, None) is not None

    @query
    def list_failed(self, limit: int = 100) -> dict[int, T]:
        """Return the items of the first failed jobs, by id."""
        return {number: job.item for number, job in islice(self.failed.items(), limit)}

    @query
    def sizes(self) -> QueueSizes:
        """Return the numbers of jobs."""
        ready, delayed = len(self.ready), len(self.delayed)
        return QueueSizes(ready, delayed, len(self.jobs) - ready - delayed, len(self.failed))
