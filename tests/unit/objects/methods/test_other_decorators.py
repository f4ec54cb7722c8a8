"""A decorator above `@command` or `@query` is refused, because most calls would skip it."""

from dataclasses import dataclass
from functools import wraps
from unittest import mock

import pytest

from consensual import at_caller, command, query, with_timeout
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


@dataclass
class Account:
    balance: int = 10

    @command(raises=ValueError)
    @positive
    def deposit(self, amount: int) -> None:
        self.balance += amount

    @at_caller
    @positive
    async def donate(self, amount: int) -> None:
        await self.deposit(abs(amount))


@pytest.fixture
def account():
    return Account()


@pytest.mark.parametrize('decorator', [command, query])
async def test_node_and_proxy_refuse_a_decorator_above(decorator):
    class Checked(Account):
        @positive
        @decorator
        def covers(self, amount: int) -> bool:
            return amount <= self.balance

    refusal = r'Checked\.covers has a decorator above.*below.*@at_caller'
    with pytest.raises(TypeError, match=refusal):
        async with one_node(Checked()):
            pass
    async with one_node(Account()) as cluster:
        with pytest.raises(TypeError, match=refusal):
            await cluster.object(Checked).covers(1)


async def test_decorator_runs_in_both_advised_places(account):
    async with one_node(account) as cluster:
        proxy = proxy_of(cluster)
        for method in account.deposit, proxy.deposit, proxy.donate:
            with pytest.raises(ValueError, match='must be positive'):
                await method(-1)
    assert account.balance == 10


async def test_override_that_copies_a_docstring_with_wraps_is_accepted(account):
    class Generous(type(account)):
        @command
        @wraps(type(account).deposit)
        def deposit(self, amount: int) -> None:
            self.balance += 2 * amount

    async with one_node(Generous()) as cluster:
        await proxy_of(cluster).deposit(1)
    assert cluster.state.balance == 12


async def test_mock_of_a_command_is_accepted_and_not_logged(account, caplog):
    with mock.patch.object(account, 'deposit', spec=True):
        with_timeout(account.deposit, 5)(1)
    assert caplog.messages == []
