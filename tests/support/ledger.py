"""The state machine of most tests: a list of the commands that were applied, in order."""

import asyncio
from collections.abc import Callable
from typing import Any


class Ledger:
    """Keeps the parameters of each command that was applied. Supports snapshots.

    entries: the parameters, in the order in which they were applied.
    resets: how often `reset()` was called.
    snapshots: how often `snapshot()` was called after the check at a node's first start.
    restored: the values that `restore()` was given.
    gate: the command 'add when open' waits until this is set. It is set at first.
    on_snapshot, on_restore: called first by `snapshot()` and `restore()`. A test can replace them,
        to raise an error, or to let `on_snapshot` return another value than the entries.
    """

    def __init__(self) -> None:
        self.entries: list[Any] = []
        self.resets = 0
        self.snapshots = -1
        self.restored: list[Any] = []
        self.gate = asyncio.Event()
        self.gate.set()
        self.on_snapshot: Callable[[], Any] = lambda: None
        self.on_restore: Callable[[], Any] = lambda: None
        self.processors: dict[str, Callable[..., Any]] = {
            'add': self.add,
            'fail': self.fail,
            'look': self.look,
            'add when open': self.add_when_open,
            'return a set': self.return_set,
            'return an incomparable': self.return_incomparable,
        }
        self.queries = {'entries': self.copy, 'count': self.count, 'broken': self.fail}

    def add(self, parameters: Any) -> int:
        """Keep the parameters and return the number of entries."""
        self.entries.append(parameters)
        return len(self.entries)

    def fail(self, parameters: Any) -> None:
        """Raise `ValueError` and keep nothing."""
        raise ValueError(f'no {parameters}')

    def look(self, parameters: Any, *, context: Any) -> dict[str, Any]:
        """Keep the parameters with the index, term and time of the command; return these three."""
        place = {'index': context.index, 'term': context.term, 'time': context.time}
        self.entries.append([parameters, place])
        return place

    async def add_when_open(self, parameters: Any) -> int:
        """Wait until the gate is set, then do the same as `add`."""
        await self.gate.wait()
        return self.add(parameters)

    def return_set(self, parameters: Any) -> set[Any]:
        """Keep the parameters and return a set, which cannot be encoded as JSON."""
        self.add(parameters)
        return {parameters}

    def return_incomparable(self, parameters: Any) -> 'Incomparable':
        """Keep the parameters and return an object that cannot be compared with other types."""
        self.add(parameters)
        return Incomparable()

    def copy(self, _: Any) -> list[Any]:
        """Return all entries."""
        return [*self.entries]

    async def count(self, value: Any) -> int:
        """Return how many entries are equal to the value. This query is asynchronous."""
        await asyncio.sleep(0)
        return self.entries.count(value)

    def reset(self) -> None:
        """Remove all entries."""
        self.entries.clear()
        self.resets += 1

    def snapshot(self) -> Any:
        """Return a copy of the entries, or what `on_snapshot` returns."""
        self.snapshots += 1
        return self.on_snapshot() or [*self.entries]

    def restore(self, value: Any) -> None:
        """Replace the entries."""
        self.on_restore()
        self.restored.append(value)
        self.entries[:] = value


class LedgerWithoutSnapshots(Ledger):
    """A ledger without the methods for snapshots, so that a node cannot compact its log.

    A method that is None counts as missing, as in `collections.abc`.
    """

    snapshot = restore = None  # type: ignore[assignment]


class Incomparable:
    """Object whose `__eq__` raises `AttributeError` for an object of another class."""

    __hash__ = None  # type: ignore[assignment]

    def __init__(self) -> None:
        self.x = 1

    def __eq__(self, other: object) -> bool:
        return self.x == other.x  # type: ignore[attr-defined,no-any-return]


def probe(calls: list[Any]) -> Callable[[Any], None]:
    """Return a processor that records its calls. Beside a `Ledger`, `calls.append` is refused."""

    def record(parameters: Any) -> None:
        calls.append(parameters)

    return record
