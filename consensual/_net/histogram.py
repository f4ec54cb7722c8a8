"""A latency histogram, for the metrics of a node and of its etcd API."""

from bisect import bisect_left
from itertools import accumulate

BOUNDS = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025),
    *(0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)
"""Upper bounds of the buckets of a histogram, in seconds. One more bucket has no upper bound."""


class Histogram:
    """Counts durations in the buckets of `BOUNDS`.

    total: the sum of all durations, in seconds.
    """

    def __init__(self) -> None:
        self.total = 0.0
        self._counts = [0] * (len(BOUNDS) + 1)

    def add(self, seconds: float, count: int = 1) -> None:
        """Add a duration, or several equal ones."""
        self._counts[bisect_left(BOUNDS, seconds)] += count
        self.total += seconds * count

    def buckets(self) -> list[tuple[str, float]]:
        """Return each bound, as text, with the number of durations up to it. The last is '+Inf'."""
        bounds = [*map(str, BOUNDS), '+Inf']
        return list(zip(bounds, map(float, accumulate(self._counts)), strict=True))
