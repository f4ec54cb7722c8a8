"""The place of a ready job among those of its priority.

An entry of the heap `Queue.ready` is `(priority, place)`. A job's place is normally its id, so a
retried job runs before later jobs. But jobs that are postponed or retried without a limit could
then occupy all workers, and later jobs would never start (starvation).

So a job that keeps returning draws the next id as its place, as if it had just been put. No job
ever has that id, and `ManagedState.places` maps it to the job while the heap has the entry.
"""

from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from consensual.collections.queue import Queue

T = TypeVar('T')

RETURNS_IN_PLACE = 4
"""How often a job returns to its own place: enough for the default of five attempts.

Replicated state depends on it, so only a new protocol version can change it."""


def find_job(queue: 'Queue[T]', place: int) -> int:
    """Return the id of the job that has a place. That job may have been cancelled."""
    managed = queue.consensual_tallies
    return place if managed is None else managed.places.get(place, place)


def vacate(queue: 'Queue[T]', place: int) -> int:
    """Forget a place whose entry has left the heap, and return the id of its job."""
    managed = queue.consensual_tallies
    return place if managed is None else managed.places.pop(place, place)


def drop_cancelled(queue: 'Queue[T]') -> None:
    """Remove the entries of all cancelled jobs from `Queue.ready`, which is then no heap."""
    queue.ready = [
        (priority, place) for priority, place in queue.ready if find_job(queue, place) in queue.jobs
    ]
    forget_unused(queue)


def forget_unused(queue: 'Queue[T]') -> None:
    """Forget the places that have no entry in `Queue.ready`."""
    managed = queue.consensual_tallies
    if managed is not None and managed.places:
        used = {place for _, place in queue.ready}
        managed.places = {place: job for place, job in managed.places.items() if place in used}
