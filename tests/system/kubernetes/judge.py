"""Decides from the records of a run whether a watch has lost or repeated a change."""

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import NamedTuple

GROWTH_LIMIT = 1.2
"""Memory has levelled off if its peak in the last third of a run is at most this many times the
peak in the second third."""


class Event(NamedTuple):
    """A change that a watch has reported.

    change: identifies the request that made it.
    """

    revision: int
    change: str


def judge_events(
    events: Sequence[Event], acknowledged: Collection[str], unknown: Collection[str]
) -> list[str]:
    """Return what is wrong with the events of a watch.

    acknowledged: the changes that were made. Each must be reported once.
    unknown: those whose requests failed. Each may be reported once.
    """
    counts = Counter(event.change for event in events)
    return [
        *(f'lost: {change}' for change in acknowledged if change not in counts),
        *(f'repeated: {change}' for change, count in counts.items() if count > 1),
        *(f'never made: {change}' for change in counts.keys() - {*acknowledged, *unknown}),
        *(
            f'out of order: {later} after {earlier}'
            for earlier, later in pairwise(events)
            if later.revision <= earlier.revision
        ),
    ]


def judge_revisions(changes: Sequence[tuple[int, str]]) -> list[str]:
    """Return what is wrong with the revisions and keys that a watch of all keys has reported."""
    return [
        *(f'repeated: {change}' for change, count in Counter(changes).items() if count > 1),
        *(
            f'revision {later} follows {earlier}'
            for (earlier, _), (later, _) in pairwise(changes)
            if later - earlier not in (0, 1)
        ),
    ]


def peaks_of(sizes: Sequence[float]) -> list[float]:
    """Return the peak of each third of the measurements."""
    limits = [len(sizes) * number // 3 for number in range(4)]
    return [max(sizes[start:end]) for start, end in pairwise(limits)]


def has_levelled_off(sizes: Sequence[float]) -> bool:
    """Return whether the memory of a process has stopped growing."""
    _, second, last = peaks_of(sizes)
    return last <= GROWTH_LIMIT * second
