"""`Adder` and `Tally`: state machines whose commands can be equal, unlike in `EchoingLedger`."""

import asyncio
from typing import Any


class Adder:
    """A total to which amounts are added. It has no `restore`, so its nodes keep their whole log.

    The command `nap` takes time. The command `fail` and the query `broken` raise `LookupError`.
    """

    def __init__(self) -> None:
        self.total = 0
        self.processors: dict[str, Any] = {'add': self.add, 'fail': self.fail, 'nap': self.nap}
        self.queries: dict[str, Any] = {'total': lambda _: self.total, 'broken': self.fail}

    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    def fail(self, _: Any) -> Any:
        raise LookupError('no such thing')

    async def nap(self, seconds: float) -> int:
        await asyncio.sleep(seconds)
        return self.total

    def snapshot(self) -> Any:
        return self.total

    def reset(self) -> None:
        self.total = 0


class Tally(Adder):
    """The same with snapshots."""

    def restore(self, value: Any) -> None:
        self.total = value
