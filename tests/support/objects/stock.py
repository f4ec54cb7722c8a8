"""Replicated objects for the tests."""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum

from consensual.objects import command, context, query


class Size(Enum):
    SMALL = 'small'
    LARGE = 'large'


@dataclass
class Delivery:
    item: str
    count: int
    at: datetime = datetime(2026, 1, 1, tzinfo=UTC)


@dataclass
class Stock:
    """Counts items. It begins with three apples."""

    items: dict[str, int] = field(default_factory=lambda: {'apple': 3})
    sizes: set[Size] = field(default_factory=set)
    indexes: list[int] = field(default_factory=list)

    @command
    def take(self, item: str, count: int = 1) -> bool:
        if self.items.get(item, 0) < count:
            return False
        self.items[item] -= count
        self.indexes.append(context().index)
        return True

    @command
    def deliver(self, delivery: Delivery, *, sizes: frozenset[Size] = frozenset()) -> Delivery:
        self.items[delivery.item] = self.items.get(delivery.item, 0) + delivery.count
        self.sizes |= sizes
        return delivery

    @command
    def fail(self) -> None:
        raise KeyError('pear')

    @command
    def take_two(self) -> None:
        self.take_pair()

    def take_pair(self) -> None:
        self.take('apple', 2)

    @query
    def left(self, item: str) -> int:
        return self.items.get(item, 0)

    def total(self) -> int:
        return sum(self.items.values())


class Counter:
    """Its attribute has a value in the class only, until a command changes it."""

    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count
