"""A ticket shop: an object with commands, and its client part. Each `FAULTS` is a wrong variant."""

import random
import time
from asyncio import sleep
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Optional

from consensual import Cluster, command, query
from consensual.raft.errors import ConsensualError, ProcessorFailed

SOLD: dict[str, int] = {}
"""Used by `GlobalVariable` in place of an attribute."""


class NotSold(Exception):
    """The order was not carried out, and never will be."""


@dataclass
class Tickets:
    """The tickets of one evening. The id of an order makes it possible to repeat the order."""

    left: int = 20
    orders: dict[str, int] = field(default_factory=dict)
    note: str = ''

    @command
    def buy(self, order: str, count: int) -> int:
        """Return how many tickets are left after the order."""
        if order not in self.orders:
            if count > self.left:
                raise ValueError('sold out')
            self.left -= count
            self.orders[order] = self.left
        return self.orders[order]

    @query
    def count(self) -> int:
        return self.left

    @query
    def orders_since(self, number: int) -> list[str]:
        return [*self.orders][number:]


class Client:
    """The client part of the program, on one node."""

    def __init__(self, cluster: Cluster[Any]) -> None:
        self.cluster = cluster

    async def buy(self, order: str, count: int) -> int:
        """Repeat the order until its outcome is known.

        After `OutcomeUnknown`, no later error says that the order was not carried out.
        """
        for _ in range(5):
            try:
                result: int = await self.cluster.state.buy(order, count)
            except ProcessorFailed:  # the result of the order: sold out
                raise
            except ConsensualError:
                await sleep(0.1)
            else:
                return result
        raise TimeoutError('it is not known whether the order was carried out')

    async def count(self) -> int:
        result: int = await self.cluster.state.count()
        return result

    async def show(self, board: list[str]) -> None:
        """Add the new orders to a board."""
        board += await self.cluster.state.orders_since(len(board))

    async def print_list(self, printer: 'Printer') -> None:
        """Print on a printer that all nodes share."""
        async with self.cluster.lock('printer', ttl=1.0) as token:
            for page in range(3):
                printer.print_page(page, token)
                await sleep(0.2)


class Printer:
    """Refuses a lower token than the last one. Without a token, it prints everything.

    send: calls a function when the request has arrived.
    """

    def __init__(self, send: Callable[[Callable[[], None]], object]) -> None:
        self.pages: list[int] = []
        self._send = send
        self._token = 0

    def print_page(self, page: int, token: Optional[int] = None) -> None:
        self._send(partial(self._print, page, token))

    def _print(self, page: int, token: Optional[int]) -> None:
        if token is None or token >= self._token:
            self.pages.append(page)
            self._token = token or self._token


# Faults of the object.


class Unprotected(Tickets):
    """Does not recognise an order that is repeated after `OutcomeUnknown`."""

    @command
    def buy(self, order: str, count: int) -> int:
        if count > self.left:
            raise ValueError('sold out')
        self.left -= count
        self.orders[order] = self.left
        return self.left


class WallClock(Tickets):
    @command
    def buy(self, order: str, count: int) -> int:
        self.note = f'last order at {time.time()}'
        return Tickets.buy.__wrapped__(self, order, count)  # type: ignore[attr-defined, no-any-return]


class RandomValue(Tickets):
    @command
    def buy(self, order: str, count: int) -> int:
        self.note = f'{order} wins prize {random.randint(1, 10**6)}'
        return Tickets.buy.__wrapped__(self, order, count)  # type: ignore[attr-defined, no-any-return]


class OrderOfSet(Tickets):
    @command
    def buy(self, order: str, count: int) -> int:
        self.note = ' '.join({*self.orders, order})
        return Tickets.buy.__wrapped__(self, order, count)  # type: ignore[attr-defined, no-any-return]


class ForgottenField(Tickets):
    """Its snapshots do not contain the orders."""

    def snapshot(self) -> Any:
        return self.left

    def restore(self, value: Any) -> None:
        self.left, self.orders = value, {}


class HalfChange(Tickets):
    """Changes the number first, and then checks it."""

    @command
    def buy(self, order: str, count: int) -> int:
        if order not in self.orders:
            self.left -= count
            if self.left < 0:
                raise ValueError('sold out')
            self.orders[order] = self.left
        return self.orders[order]


class GlobalVariable(Tickets):
    @command
    def buy(self, order: str, count: int) -> int:
        if order not in SOLD:
            if count > self.left:
                raise ValueError('sold out')
            self.left -= count
            SOLD[order] = self.left
        return SOLD[order]


# Faults of the client part.


class StaleRead(Client):
    """Reads an attribute of the object, which is that of this node."""

    async def count(self) -> int:
        left: int = self.cluster.state.left
        return left


class LocalRead(Client):
    async def count(self) -> int:
        left: int = await self.cluster.node.query('count', {}, consistency='local')
        return left


class UnknownIsFailure(Client):
    """Reports an order as not done, although it may have been."""

    async def buy(self, order: str, count: int) -> int:
        try:
            result: int = await self.cluster.state.buy(order, count)
        except ProcessorFailed:
            raise
        except ConsensualError as error:
            raise NotSold from error
        return result


class MissedChange(Client):
    """Continues with the latest order, and not after the last one that it has shown."""

    async def show(self, board: list[str]) -> None:
        board += (await self.cluster.state.orders_since(0))[-1:]


class NoToken(Client):
    async def print_list(self, printer: Printer) -> None:
        async with self.cluster.lock('printer', ttl=1.0):
            for page in range(3):
                printer.print_page(page)
                await sleep(0.2)
