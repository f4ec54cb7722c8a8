"""The failed commands of a node that may have succeeded on the others; see `checks.disputes`."""

from collections import deque

from consensual.raft.driver.apply.failures import LIMIT, Failure

DISPUTE = 'dispute'
"""The name of the doubt of a node on which a command raised, although it succeeded elsewhere."""


class UnconfirmedFailures:
    """Failures that no majority of the voters is known to share.

    They belong to the state, so they outlast a `stop`, and end when the state is replaced.

    open: those about which the voters are being asked, in order.
    disputed: those of `open` that succeeded on another voter.
    outvoted: the latest one that succeeded elsewhere, and that no majority can share any more.
    """

    def __init__(self) -> None:
        self.open: deque[Failure] = deque(maxlen=LIMIT)
        self.disputed: set[Failure] = set()
        self.outvoted: Failure | None = None

    @property
    def in_dispute(self) -> Failure | None:
        """A failure that puts the state in doubt; None if there is none."""
        return self.outvoted or min(self.disputed, default=None)

    def has_open(self, count: int) -> bool:
        """Return whether the voters are being asked about a command up to number `count`."""
        return bool(self.open) and self.open[0].number <= count

    def keep(self, failures: list[Failure]) -> None:
        """Keep only these failures open."""
        self.open = deque(failures, LIMIT)
        self.disputed.intersection_update(failures)

    def settle(self, count: float) -> None:
        """Forget the failures up to command `count`, because the state after it is right."""
        self.keep([failure for failure in self.open if failure.number > count])
        if self.outvoted is not None and self.outvoted.number <= count:
            self.outvoted = None
