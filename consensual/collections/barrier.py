"""`Barrier`: lets a number of callers go on together."""

import asyncio
from dataclasses import dataclass, field

from consensual import Lease, at_caller, cluster_of, command, on_lease_end, query
from consensual.collections.holding import insist


@dataclass
class Barrier:
    """Callers wait until enough of them have arrived. Then the next round begins.

    A caller that is cancelled, or whose process has failed, does not count any more.

    parties: the number of callers in each round.
    """

    parties: int
    round: int = 0
    rounds: dict[Lease, int] = field(default_factory=dict)  # in which each caller has arrived
    count: int = 0  # of those in the present round

    @at_caller
    async def wait(self, *, timeout: float | None = None, ttl: float = 10.0) -> int:
        """Wait until `parties` callers are here; return the number of their round, from 0 on.

        timeout: seconds to wait; None for no limit.
        ttl: seconds after which this caller does not count any more if its process fails.

        Raises `TimeoutError`, and `LeaseLost` if the lease could not be renewed. The others may
        have gone on in that very moment.
        """
        async with asyncio.timeout(timeout), cluster_of(self).lease(ttl=ttl) as lease:
            number = await insist(lambda: self.arrive(lease))
            await insist(lambda: self.await_round(number))
        return number

    @command
    def arrive(self, lease: Lease) -> int:
        """Count a caller, once for each lease; return its round."""
        if lease not in self.rounds:
            self.rounds[lease] = self.round
            self.count += 1
            if self.count >= self.parties:
                self.round, self.count = self.round + 1, 0
        return self.rounds[lease]

    @command(when=lambda self, number: self.round > number)
    def await_round(self, number: int) -> None:
        """Wait until that round is complete."""

    @on_lease_end
    def take_back(self, lease: Lease) -> None:
        """Forget a caller."""
        if self.rounds.pop(lease, None) == self.round:
            self.count -= 1

    @query
    def waiting(self) -> int:
        """Return the number of callers in the present round."""
        return self.count
