"""A replicated object for the tests of the simulator."""

import time
from dataclasses import dataclass, field

from consensual import command, query


@dataclass
class Counter:
    total: int = 0
    created_at: float = field(default_factory=time.time)

    @command
    def add(self, amount: int) -> int:
        if amount < 0:
            raise ValueError(amount)
        self.total += amount
        return self.total

    @query
    def get(self) -> int:
        return self.total
