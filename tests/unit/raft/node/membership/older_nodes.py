"""What the tests of newcomers with other code share."""

import asyncio

import pytest

from tests.support.ledger import Ledger

for_each_growth = pytest.mark.parametrize(
    ('members', 'down', 'new'),
    [('a', '', 'x'), ('a', '', 'xy'), ('abc', '', 'xyz'), ('abc', 'c', 'x')],
    ids=['1 to 2', '1 to 3', '3 to 6', 'replacement'],
)
"""The changes after which the majority depends on a new voter."""


def slow_ledger(replay_time):
    """Return a ledger whose command 'add when open' waits until that many seconds from now."""
    ledger = Ledger()
    if replay_time:
        ledger.gate.clear()
        asyncio.get_running_loop().call_later(replay_time, ledger.gate.set)
    return ledger


def older_ledger(replay_time=0):
    """Return a `slow_ledger` that lacks the command 'look'."""
    ledger = slow_ledger(replay_time)
    del ledger.processors['look']
    return ledger


def look_later(delay, *, context):
    """Set a timer for the command that an older ledger lacks."""
    context.call_later(delay, 'look', 0)
