"""A caller warns once if it skips a decorator that stands above `@command` or `@query`."""

from dataclasses import dataclass
from functools import wraps
from unittest import mock

import pytest

from consensual import at_caller, command, prepare, query, with_timeout
from tests.support.marks import in_virtual_time
from tests.support.objects.workers import one_node

pytestmark = in_virtual_time


def positive(method):
    @wraps(method)
    def check(self, amount):
        if amount <= 0:
            raise ValueError('the amount must be positive')
        return method(self, amount)

    return check


def proxy_of(cluster):
    return cluster.object(type(cluster.state))


@pytest.fixture
def account():
    """Return an object of a new class, because each method warns only once."""

    @dataclass
    class Account:
        balance: int = 10

        @positive
        @command
        def withdraw(self, amount: int) -> None:
            self.balance -= amount

        @positive
        @query
        def covers(self, amount: int) -> bool:
            return amount <= self.balance

        @command(raises=ValueError)
        @positive
        def deposit(self, amount: int) -> None:
            self.balance += amount

        @at_caller
        @positive
        async def donate(self, amount: int) -> None:
            await self.deposit(abs(amount))

    return Account()


@pytest.mark.parametrize(
    ('name', 'skip'),
    [
        ('withdraw', lambda cluster: proxy_of(cluster).withdraw),
        ('withdraw', lambda cluster: with_timeout(cluster.state.withdraw, 5)),
        ('withdraw', lambda cluster: prepare(cluster.state.withdraw)),
        ('covers', lambda cluster: proxy_of(cluster).covers),
        ('covers', lambda cluster: cluster.watch(cluster.state.covers, 1)),
    ],
)
async def test_skipped_decorator_is_logged_once_with_both_right_places(account, name, skip, caplog):
    for _ in range(2):
        async with one_node(type(account)()) as cluster:
            skip(cluster)
    [warning] = caplog.messages
    assert warning.startswith(f'Account.{name} has a decorator above')
    assert 'below' in warning
    assert '@at_caller' in warning


async def test_decorator_that_runs_is_not_logged(account, caplog):
    async with one_node(account) as cluster:
        proxy = proxy_of(cluster)
        for method in account.withdraw, proxy.deposit, proxy.donate:
            with pytest.raises(ValueError, match='must be positive'):
                await method(-1)
    assert (account.balance, caplog.messages) == (10, [])


async def test_override_that_copies_a_docstring_with_wraps_is_not_logged(account, caplog):
    class Generous(type(account)):
        @command
        @wraps(type(account).deposit)
        def deposit(self, amount: int) -> None:
            self.balance += 2 * amount

    async with one_node(Generous()) as cluster:
        await proxy_of(cluster).deposit(1)
    assert (cluster.state.balance, caplog.messages) == (12, [])


async def test_mock_of_a_command_is_accepted_and_not_logged(account, caplog):
    with mock.patch.object(account, 'deposit', spec=True):
        with_timeout(account.deposit, 5)(1)
    assert caplog.messages == []
