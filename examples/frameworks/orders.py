"""A replicated object, which the examples for web frameworks and task queues share."""

from dataclasses import dataclass

from consensual import command, query


@dataclass
class Orders:
    total: int = 0

    @command
    def add(self) -> int:
        """Return the number of a new order. No other process gets the same one."""
        self.total += 1
        return self.total

    @query
    def count(self) -> int:
        return self.total
