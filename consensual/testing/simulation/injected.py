"""`Injected`: tells the write times and clock rates of faults from those of the test."""

from typing import Self


class Injected(float):
    """A write time or clock rate that a fault has set, and that `settle` takes back.

    The mark is on the value, so it follows a write time to a node's next disk. It disappears when
    the test assigns a number, even an equal one.

    original: the latest value that no fault has set.
    """

    original: float

    @classmethod
    def replacing(cls, present: float, value: float) -> Self:
        """Return `value`, marked as the replacement of `present`."""
        injected = cls(value)
        injected.original = present.original if isinstance(present, Injected) else present
        return injected
