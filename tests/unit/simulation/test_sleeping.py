"""A hook that returns `IDLE` is not called until it is woken, and a forgotten wake is found."""

import logging
from contextlib import closing
from unittest.mock import Mock

import pytest

from consensual._host.logs import SafeLogger
from consensual.raft.core import membership
from consensual.raft.driver.apply.component import IDLE, Component, Hook
from consensual.raft.driver.runtime.scope import Scope
from tests.support.sleepers import ForgottenWakeError, checking_sleepers
from tests.unit.simulation.ledger import THREE, Ledgers


@pytest.fixture
def fail_on_forgotten_wake():
    """Replace the check around all simulations, because these tests make their own."""


class Chores(Component):
    """Does one chore in each turn, and notes each call in `calls`."""

    def __init__(self, name, calls, chores=()):
        self.name, self.calls, self.chores = name, calls, list(chores)

    def before_step(self):
        self.calls.append(self.name)
        if not self.chores:
            return IDLE
        self.chores.pop()()
        return None


def make_scope():
    return Scope(Mock(), SafeLogger(logging.getLogger('consensual')))


def test_idle_hook_is_not_called_until_its_component_is_woken():
    scope, calls = make_scope(), []
    a, b = Chores('a', calls), Chores('b', calls, [lambda: None])
    hook = Hook('before_step', [a, b], scope.asleep)
    for _ in range(3):
        hook.run()
    assert calls == ['a', 'b', 'b']
    scope.wake(a)
    hook.run()
    assert calls == ['a', 'b', 'b', 'a']


def test_hook_that_an_earlier_one_wakes_is_called_in_the_same_turn():
    scope, calls = make_scope(), []
    b = Chores('b', calls)
    a = Chores('a', calls, [lambda: scope.wake(b), lambda: None])
    hook = Hook('before_step', [a, b], scope.asleep)
    hook.run()
    hook.run()
    assert calls == ['a', 'b', 'a', 'b']


def execute_and_attach():
    with checking_sleepers(), closing(Ledgers()) as simulation:
        first, *_ = simulation.start_cluster(THREE)
        simulation.run(1)
        first.execute('put', 1).result()
        simulation.add('n4')
        simulation.finish(first.attach_nodes('n4', timeout=2.0))


def test_check_passes_if_no_wake_is_forgotten():
    execute_and_attach()


@pytest.mark.parametrize(
    ('owner', 'wake', 'sleeper'),
    [
        (Scope, 'wake', 'CommandRequests.before_step'),
        (membership, 'expect_change', 'membership.advance_change'),
    ],
)
def test_check_finds_a_forgotten_wake(monkeypatch, owner, wake, sleeper):
    monkeypatch.setattr(owner, wake, lambda *_: None)
    with pytest.raises(ForgottenWakeError, match=sleeper):
        execute_and_attach()


def test_forgotten_wake_only_delays_a_command(monkeypatch):
    monkeypatch.setattr(Scope, 'wake', lambda *_: None)
    with closing(Ledgers()) as simulation:
        first, *_ = simulation.start_cluster(THREE)
        for number in range(3):
            simulation.run(1)
            assert first.execute('put', number).result() == number
