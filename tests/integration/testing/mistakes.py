"""Accounts and their callers, each with one mistake that a command plants; see `test_mistakes`."""

import random
import time
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from itertools import count

from consensual import OutcomeUnknown, command, context, query
from consensual.collections import Queue, Semaphore
from consensual.raft.errors import NoLeader

FLAG = 'new'
NUMBERS = count()
DAY = 86_400


@dataclass
class Account:
    balance: int = 0
    note: str = ''
    errs_when: str = 'never'

    @command
    def plant(self, when: str) -> bool:
        """Make the mistake 'never', 'always' or 'flagged'. Return whether the caller makes it."""
        self.errs_when = when
        return self.errs()

    def errs(self):
        if self.errs_when == 'flagged':
            return FLAG in context().changes
        return self.errs_when == 'always'

    @command
    def add(self, amount: int) -> int:
        self.prepare(amount)
        self.balance += amount
        return self.balance

    def prepare(self, amount):
        pass

    @query
    def get(self) -> int:
        return self.balance


class StoresTime(Account):
    def prepare(self, _):
        self.note = str(time.time_ns() if self.errs() else context().time)


class StoresRandom(Account):
    def prepare(self, _):
        self.note = str(random.random() if self.errs() else context().index)


class UsesGlobal(Account):
    def prepare(self, _):
        self.note = str(next(NUMBERS) if self.errs() else context().index)


class ComparesTime(Account):
    @command
    def expire(self, deadline: float, now: float) -> bool:
        return deadline < (time.time() if self.errs() else now)


class RoundsTime(Account):
    def prepare(self, _):
        self.note = str((time.time() if self.errs() else context().time) // DAY)


class UsesSetOrder(Account):
    @command
    def choose(self, one: str, other: str) -> None:
        self.note = next(iter({one, other})) if self.errs() else min({one, other})


class Misspells(Account):
    def prepare(self, _):
        self.note = str(self.ballance if self.errs() else self.balance)


class HasFailingTimer(Account):
    def prepare(self, _):
        context().call_later(0.1, self.audit)

    @command
    def audit(self) -> None:
        self.note = str(self.ballance if self.errs() else self.balance)


class Forgets(Account):
    """Its snapshots lack the note, which only the wrong branch needs."""

    @command
    def greet(self) -> bool:
        is_first = not (self.note if self.errs() else self.balance)
        self.note, self.balance = 'greeted' if self.errs() else '', 1
        return is_first

    def snapshot(self):
        return [self.balance, self.errs_when]

    def restore(self, value):
        self.balance, self.errs_when = value
        self.note = ''


class ForgetsSilently(Forgets):
    """No result shows that the bonus is paid again after a restore."""

    @command
    def welcome(self) -> None:
        if not (self.note if self.errs() else self.balance):
            self.balance += 10
        self.note = 'welcomed' if self.errs() else ''


class ForgetsForAQuery(Forgets):
    """No command reads the note."""

    @command
    def sign(self) -> None:
        self.note = 'signed' if self.errs() else ''

    @query
    def signature(self) -> str:
        return self.note


class ChecksLate(Account):
    def prepare(self, amount):
        if self.balance + amount < 0:
            if self.errs():
                self.balance += amount
            raise ValueError('overdrawn')


@dataclass
class Payments(Account):
    orders: list[str] = field(default_factory=list)

    @command
    def pay(self, order: str) -> int:
        if self.errs() or order not in self.orders:
            self.orders.append(order)
            self.balance += 1
        return self.balance

    @command
    def put(self, balance: int) -> int:
        self.balance = balance
        return balance


@dataclass
class Office(Account):
    parcels: Queue[str] = field(default_factory=Queue[str])
    printer: Semaphore = field(default_factory=lambda: Semaphore(1))


class Edited(Account):
    """The next version, which charges a fee."""

    def prepare(self, _):
        if self.errs() or 'fee' in context().changes:
            self.balance -= 1


def _make_bank(account):
    """Define a class that has the account as a part, so that other processes can import it."""
    name = f'BankOf{account.__name__}'
    bank = make_dataclass(name, [('account', account, field(default_factory=account))])
    bank.__module__ = __name__
    globals()[name] = bank
    return bank


BANKS = {
    account: _make_bank(account)
    for account in (Account, *Account.__subclasses__(), *Forgets.__subclasses__())
}


# Callers. If `errs` is true, they make their mistake.


class NotPaid(Exception):
    """The payment had no effect, and never will."""


async def pay_until_known(account, _errs):
    while True:
        with suppress(OutcomeUnknown, NoLeader):
            return await account.pay('a')


async def pay_or_give_up(account, errs):
    try:
        return await account.add(1)
    except OutcomeUnknown as error:
        if errs:
            raise NotPaid from error
        raise


async def pay_and_log(account, errs):
    try:
        return await account.add(1)
    except OutcomeUnknown as error:
        error.add_note(str(error.arsg if errs else error.args))
        raise


async def increment(account, errs):
    return await (account.put(await account.get() + 1) if errs else account.add(1))
