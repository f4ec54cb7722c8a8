"""The results that a `Queue` keeps for `put(keep=…)`, after their jobs have left it."""

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, TypeVar

from consensual import ConsensualError, context, estimate_size
from consensual.collections.jobs import JobStatus, Kept, Ledger

if TYPE_CHECKING:
    from consensual.collections.queue import Queue

T = TypeVar('T')


def find(queue: 'Queue[T]', number: int) -> Kept | None:
    """Return what is kept of a job."""
    return queue.consensual_ledger.kept.get(number)


def keep(queue: 'Queue[T]', number: int, status: JobStatus, seconds: float) -> None:
    """Keep the last status of a job."""
    with suppress(ConsensualError):  # no timer is left, so it would never expire
        context().call_later(seconds, queue.consensual_expire, number)
        _store(queue, number, Kept(status, context().time + seconds))


def attach(queue: 'Queue[T]', number: int, result: object) -> None:
    """Add the result of a handler to a status that the present command has kept without it."""
    kept = find(queue, number)
    if result is not None and kept is not None:
        queue.consensual_size -= kept.size
        _store(queue, number, Kept(replace(kept.status, result=result), kept.until))


def _store(queue: 'Queue[T]', number: int, kept: Kept) -> None:
    kept.size = estimate_size(queue, consensual_ledger=Ledger(kept={number: kept}))
    queue.consensual_size += kept.size
    queue.consensual_ledger.kept[number] = kept


def expire(queue: 'Queue[T]', number: int) -> None:
    """Forget a result if its time is over. The timer may be from a queue that was replaced."""
    kept = queue.consensual_ledger.kept
    if number in kept and kept[number].until <= context().time:
        queue.consensual_size -= kept.pop(number).size
