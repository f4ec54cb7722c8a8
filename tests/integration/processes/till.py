"""A node of a `Cluster` with a till. Some of its commands depend on the process.

Arguments: the number of digits with which this process calculates, the folder of the data, the URL
of the node, and those of all nodes.
"""

import asyncio
import decimal
import logging
import sys
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from uuid import UUID

from consensual import Cluster, command, query

MORE_THAN_A_BUFFER = 20_000
"""Characters. Python writes them at once, instead of waiting for more."""


class Payment(Enum):
    CASH = 'cash'
    CARD = 'card'


@dataclass(frozen=True)
class Sale:
    price: float
    payment: Payment = Payment.CASH
    tags: frozenset[str] = frozenset()
    note: str | None = None


@dataclass
class Till:
    sales: list[Sale] = field(default_factory=list)
    tags: set[str] = field(default_factory=set)
    by_payment: dict[Payment, Decimal] = field(default_factory=dict)
    closes_at: datetime = datetime(2026, 1, 31, tzinfo=UTC)
    last: UUID | int | None = None
    share: Decimal = Decimal(1)
    total: float = 0.0
    printed: int = 0

    @command
    def sell(self, sale: Sale, number: UUID | int) -> set[str]:
        """Follow all rules."""
        self.sales.append(sale)
        self.tags |= sale.tags
        amount = self.by_payment.get(sale.payment, Decimal(0))
        self.by_payment[sale.payment] = amount + Decimal(str(sale.price))
        self.closes_at += timedelta(minutes=1)
        self.last = number
        return self.tags

    @command
    def divide(self, by: int) -> float:
        """Raise an error for 0. Its text depends on the version of Python."""
        return self.total / by

    @command
    def split(self, among: int) -> Decimal:
        """Calculate with the precision of the `decimal` context."""
        self.share /= among
        return self.share

    @command
    def log(self) -> int:
        """Write a log record. The standard handlers catch their errors."""
        self.printed += 1
        logging.getLogger('till').warning('x' * MORE_THAN_A_BUFFER)
        self.printed += 1
        return self.printed

    @command
    def print(self) -> None:
        """Write to the log in a way that can fail."""
        self.printed += 1
        print('sold', len(self.sales), flush=True)  # noqa: T201
        self.printed += 1

    @command
    def add_up(self) -> float:
        """Change the state. Since Python 3.12, `sum` rounds less."""
        self.total = sum(sale.price for sale in self.sales)
        return self.total

    @command
    def tell_sum(self) -> float:
        """Return what depends on Python's version, and change nothing."""
        return sum(sale.price for sale in self.sales)

    @query
    def count(self) -> int:
        return len(self.sales)


async def main(digits: str, data: str, url: str, *peers: str) -> None:
    decimal.getcontext().prec = int(digits)
    async with Cluster(url, peers=peers, state=Till(), data=Path(data)):
        await asyncio.Event().wait()


if __name__ == '__main__':
    logging.basicConfig(level=logging.INFO)
    asyncio.run(main(*sys.argv[1:]))
