"""`Ledger`: the replicated object. It finds out which writes were lost or applied twice."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from consensual import command, query


@dataclass
class Account:
    """The numbers that one writer has written. It writes 1, 2, 3 …, one after another.

    missing: those below `last` that have not arrived. They may arrive later if their writer did
        not learn what became of them.
    """

    last: int = 0
    missing: set[int] = field(default_factory=set)
    repeated: list[int] = field(default_factory=list)

    def add(self, number: int) -> None:
        if number > self.last:
            self.missing.update(range(self.last + 1, number))
            self.last = number
        elif number in self.missing:
            self.missing.remove(number)
        else:
            self.repeated.append(number)

    def lacks(self, numbers: Iterable[int]) -> set[int]:
        """Return which of these numbers have not arrived."""
        return {number for number in numbers if number > self.last or number in self.missing}


@dataclass
class Ledger:
    accounts: dict[str, Account] = field(default_factory=dict)
    tokens: dict[str, int] = field(default_factory=dict)

    @command
    def write(self, writer: str, number: int, padding: str = '') -> int:
        self.accounts.setdefault(writer, Account()).add(number)
        return len(padding)

    @command
    def write_as_holder(self, writer: str, number: int, lock: str, token: int) -> None:
        """Write a number, unless a later holder of the lock has written something."""
        if token < self.tokens.get(lock, 0):
            raise PermissionError(f'{lock} has another holder')
        self.tokens[lock] = token
        self.accounts.setdefault(writer, Account()).add(number)

    @query
    def all(self) -> dict[str, Account]:
        return self.accounts
