"""Whether a `Queue` has room for a job, and what its jobs count towards the quota."""

from typing import TYPE_CHECKING, TypeVar

from consensual import within_quota
from consensual.collections.jobs import Job

if TYPE_CHECKING:
    from consensual.collections.queue import Queue

T = TypeVar('T')

# Replicated state depends on these values, so only a new protocol version can change them.

NOTES_SIZE = TIMER_SIZE = 200
"""Bytes that `Notes` count towards the quota beside their texts, and the timer of a `put`."""


def is_full(queue: 'Queue[T]') -> bool:
    """Return whether the queue has reached its `max_size`."""
    return queue.max_size is not None and len(queue.jobs) >= queue.max_size


def can_put(queue: 'Queue[T]') -> bool:
    """Return whether `put` need not wait for `max_size`. Raises `QuotaExceeded`."""
    if is_full(queue):
        return False
    return _was_emptied(queue) or within_quota(queue)


def admit(queue: 'Queue[T]') -> None:
    """Raise `QuotaExceeded` unless the present command may add a job."""
    if _was_emptied(queue):
        queue.consensual_size = 0
        queue.consensual_ledger.forget_jobs()
    within_quota(queue)


def _was_emptied(queue: 'Queue[T]') -> bool:
    """Return whether a command of the application has emptied the queue by its attributes."""
    if queue.jobs or queue.failed or queue.consensual_ledger.kept:
        return False
    return queue.consensual_size != 0


def charge(queue: 'Queue[T]', job: Job[T], size: int) -> None:
    """Count further bytes for one of `Queue.jobs`."""
    job.size += size
    queue.consensual_size += size
