"""The object in the data of each release. It uses only public names, so every release runs it."""

from dataclasses import dataclass, field
from enum import Enum

from consensual import command, query


class Colour(Enum):
    RED = 'red'
    BLUE = 'blue'


@dataclass(frozen=True)
class Item:
    name: str
    colour: Colour = Colour.RED


@dataclass
class Order:
    customer: str
    items: dict[str, int]
    note: str | None = None


@dataclass
class Shop:
    """The object of a program that uses `Cluster`."""

    stock: dict[str, int] = field(default_factory=dict)
    seen: set[Item] = field(default_factory=set)
    orders: list[Order] = field(default_factory=list)
    sold: int = 0

    @command
    def deliver(self, items: list[Item], count: int = 1) -> None:
        self.seen.update(items)
        for item in items:
            self.stock[item.name] = self.stock.get(item.name, 0) + count

    @command
    def sell(self, order: Order) -> int:
        for name, count in order.items.items():
            if self.stock.get(name, 0) < count:
                raise ValueError(f'sold out: {name}')
            self.stock[name] -= count
        self.orders.append(order)
        self.sold += 1
        return self.sold

    @query
    def left(self, name: str) -> int:
        return self.stock.get(name, 0)
