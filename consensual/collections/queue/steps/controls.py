"""What an operator does in an incident: pause a queue, end delays, and change many jobs at once."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Literal, TypeVar

from consensual import context, direct
from consensual._protocol_versions import QUEUE_CONTROLS
from consensual.collections.queue.steps import lifecycle, room

if TYPE_CHECKING:
    from consensual.collections.queue import Queue

T = TypeVar('T')

Change = Literal['retry_failed', 'drop_failed', 'cancel', 'end_backoff']
"""What `change_jobs` can do to each job."""


def set_paused(queue: 'Queue[T]', *, is_paused: bool) -> bool:
    """Pause or resume a queue, and return whether that has changed it."""
    _check_protocol()
    if is_paused == room.is_paused(queue):
        return False
    if lifecycle.would_lose_marks(queue):
        raise RuntimeError(
            'a queue that is stored by a custom snapshot() or in a container cannot be paused, '
            'because a restart would end the pause: stop its workers instead'
        )
    managed = room.open_managed(queue)
    managed.is_paused = is_paused
    if not is_paused:
        managed.resumed_at = context().time
    return True


def run_now(queue: 'Queue[T]', number: int) -> bool:
    """Make a delayed job ready; return whether it was delayed."""
    _check_protocol()
    if number not in queue.delayed:
        return False
    queue.consensual_ledger.next_suspects.pop(number, None)
    lifecycle.skip_delay(queue, number)
    return True


def _check_protocol() -> None:
    # Only a call from another command, with `direct`, can fail here. Ordinary calls are rejected
    # earlier.
    if context().protocol_version < QUEUE_CONTROLS:
        raise RuntimeError(
            'pause, resume and run_now need protocol version 10: run `consensual upgrade`'
        )


def change_jobs(queue: 'Queue[T]', change: Change, numbers: list[int]) -> int:
    """Apply a change to each job that is in a suitable state, and return how many there were."""
    step: Callable[[int], bool]
    if change == 'end_backoff':
        step = partial(_end_backoff, queue)
    else:
        step = direct(getattr(queue, change))  # a subclass may override it
    return sum(map(step, numbers))


def _end_backoff(queue: 'Queue[T]', number: int) -> bool:
    """Like `run_now`, but spare a job that has never run, such as a reminder for tomorrow."""
    if number not in queue.jobs:
        return False
    # A postponement under an earlier protocol version has left only its time.
    was_postponed = lifecycle.read_notes(queue, number).failed_at is not None
    has_run = was_postponed or lifecycle.count_returns(queue, number) > 0
    return has_run and run_now(queue, number)


def has_failed_before(queue: 'Queue[T]', number: int, time: float) -> bool:
    """Return whether the last attempt of a job is known to have failed before that time."""
    failed_at = lifecycle.read_notes(queue, number).failed_at
    return failed_at is not None and failed_at < time
