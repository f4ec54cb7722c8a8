"""`Lock`: owners, leases and tokens of named locks (docs/reference/machines.md).

A token is the index of the command that acquired the lock. So it grows, and skips numbers.
"""

from typing import Any

import pytest

from consensual.machines import Lock
from consensual.machines.lock import MAX_EXPIRED_PER_COMMAND
from consensual.raft import RELEASE, StateMachine
from consensual.raft.errors import InvalidParameters
from tests.support.driven import DrivenMachine


@pytest.fixture(name='locks', params=[1, RELEASE])
def make_locks(request: pytest.FixtureRequest) -> DrivenMachine:
    locks = DrivenMachine(Lock(), protocol=request.param)
    locks.wait(1000.0)  # so that the end of a lease differs from its duration
    return locks


def granted(owner: str, *, token: int, remaining: float) -> Any:
    """Return the result of a successful `acquire`: the lease ends in `remaining` seconds."""
    return {'acquired': True, 'owner': owner, 'token': token, 'remaining': remaining}


def refused(owner: str, *, token: int, remaining: float) -> Any:
    """Return the result of an `acquire` that failed, because this owner has the lock."""
    return {'acquired': False, 'owner': owner, 'token': token, 'remaining': remaining}


def test_lock_is_a_state_machine() -> None:
    """It also supports snapshots, which the compaction of the log needs."""
    lock = Lock()
    assert isinstance(lock, StateMachine)
    assert callable(lock.snapshot)
    assert callable(lock.restore)
    earlier = {'acquire', 'join_queue', 'leave_queue', 'renew', 'release'}
    assert set(lock.processors) == earlier | {'request', 'lease_ended', 'wake', 'job'}
    assert set(lock.queries) == {'holder', 'lease', 'grant'}


def test_acquire_fails_while_another_owner_has_the_lock(locks: DrivenMachine) -> None:
    """The result names the owner, and the seconds until its lease ends."""
    assert locks.acquire(name='a', owner='x', ttl=10) == granted('x', token=1, remaining=10.0)
    locks.wait(4)
    assert locks.acquire(name='a', owner='y', ttl=10) == refused('x', token=1, remaining=6.0)
    assert locks.acquire(name='b', owner='y', ttl=10) == granted('y', token=3, remaining=10.0)
    assert locks.holder(name='a') == {'owner': 'x', 'token': 1}
    assert locks.holder(name='c') is None


def test_lease_shows_its_end_and_the_time_without_changing_anything(locks: DrivenMachine) -> None:
    """A caller that waits can compare them, whatever the clock of the cluster shows."""
    assert locks.lease(name='a') is None
    locks.acquire(name='a', owner='x', ttl=10)
    first = locks.lease(name='a')
    assert first['end'] - first['time'] == 10
    locks.wait(4)
    assert locks.lease(name='a') == first
    locks.renew(name='a', token=1, ttl=10)
    assert locks.lease(name='a') == {'end': first['end'] + 4, 'time': first['time'] + 4}


def test_released_lock_can_be_acquired(locks: DrivenMachine) -> None:
    """The next owner receives a greater token."""
    locks.acquire(name='a', owner='x', ttl=10)
    assert locks.release(name='a', token=1) == {'released': True}
    assert locks.holder(name='a') is None
    assert locks.release(name='a', token=1) == {'released': False}
    assert locks.acquire(name='a', owner='y', ttl=10) == granted('y', token=4, remaining=10.0)


def test_lock_can_be_acquired_when_its_lease_has_ended(locks: DrivenMachine) -> None:
    """After the end of its lease, the former owner cannot renew or release the lock."""
    locks.acquire(name='a', owner='x', ttl=10)
    locks.wait(9.5)
    assert locks.acquire(name='a', owner='y', ttl=10)['acquired'] is False
    locks.wait(0.5)
    assert locks.renew(name='a', token=1, ttl=10) == {'renewed': False}
    assert locks.release(name='a', token=1) == {'released': False}
    assert locks.acquire(name='a', owner='y', ttl=10) == granted('y', token=5, remaining=10.0)
    assert locks.renew(name='a', token=1, ttl=10) == {'renewed': False}
    assert locks.release(name='a', token=1) == {'released': False}
    assert locks.holder(name='a') == {'owner': 'y', 'token': 5}


def test_renewed_lease_starts_at_the_time_of_the_renewal(locks: DrivenMachine) -> None:
    """The token stays the same."""
    locks.acquire(name='a', owner='x', ttl=10)
    locks.wait(9)
    assert locks.renew(name='a', token=1, ttl=5) == {'renewed': True}
    locks.wait(4)
    assert locks.acquire(name='a', owner='y', ttl=10) == refused('x', token=1, remaining=1.0)
    locks.wait(1)
    assert locks.acquire(name='a', owner='y', ttl=10)['acquired'] is True


def test_owner_that_acquires_again_keeps_its_token(locks: DrivenMachine) -> None:
    """An owner can therefore repeat `acquire` if the outcome of the first attempt is unknown."""
    locks.acquire(name='a', owner='x', ttl=10)
    locks.wait(5)
    assert locks.acquire(name='a', owner='x', ttl=10) == granted('x', token=1, remaining=10.0)
    locks.wait(10)  # The lease ends, so the same owner receives a new token.
    assert locks.acquire(name='a', owner='x', ttl=10) == granted('x', token=3, remaining=10.0)


def test_restored_locks_have_the_same_owners_tokens_and_leases(locks: DrivenMachine) -> None:
    locks.acquire(name='a', owner='x', ttl=10)
    locks.acquire(name='b', owner='x', ttl=20)
    copy = locks.copy(Lock())
    for each in locks, copy:
        each.wait(10)
        assert each.acquire(name='a', owner='y', ttl=1) == granted('y', token=3, remaining=1.0)
        assert each.acquire(name='b', owner='y', ttl=1) == refused('x', token=2, remaining=10.0)
    assert copy.machine.snapshot() == locks.machine.snapshot()
    copy.machine.reset()
    assert copy.machine.snapshot() == Lock().snapshot()


def test_snapshot_with_a_lock_that_never_expires_is_refused() -> None:
    """Such a snapshot is an early one of `KeyValueStore`."""
    with pytest.raises(InvalidParameters, match='invalid snapshot'):
        Lock().restore({'time': 1.0, 'records': {'a': '[1,"x"]'}, 'expiries': {}})


@pytest.mark.parametrize(
    'change',
    [
        {'time': None},
        {'records': {'b': [1, 'x']}},
        {'expiries': {'b': 'soon'}},
        {'queues': {'b': []}},
        {'jobs': {}},
        {'part of a later release': {}},
    ],
    ids=str,
)
def test_snapshot_that_cannot_be_understood_is_refused_and_changes_nothing(
    locks: DrivenMachine, change: dict[str, Any]
) -> None:
    locks.acquire(name='a', owner='x', ttl=10)
    before = locks.machine.snapshot()
    valid = {'time': 1.0, 'records': {'b': '[1,"x"]'}, 'expiries': {'b': 2.0}}
    for invalid in valid | change, [*valid.items()]:
        with pytest.raises(InvalidParameters, match='invalid'):
            locks.machine.restore(invalid)
    assert locks.machine.snapshot() == before
    locks.machine.restore(valid)


def test_many_locks_that_expire_together_stay_free_even_if_the_clock_is_turned_back(
    locks: DrivenMachine,
) -> None:
    """One command removes only some of their records. Rounding can turn the clock back."""
    tokens = {
        str(number): locks.acquire(name=str(number), owner='x', ttl=10)['token']
        for number in range(3 * MAX_EXPIRED_PER_COMMAND)
    }
    for seconds in 10, -1e-9:
        locks.wait(seconds)
        name = max(tokens)
        assert locks.renew(name=name, token=tokens[name], ttl=10) == {'renewed': False}
        assert [name for name in tokens if locks.holder(name=name)] == []
        assert locks.machine.consensual_hooks.overview().locks == []
        assert locks.machine.snapshot()['records'] == {}


def test_repeated_or_late_record_of_a_run_leaves_the_schedule_unchanged(
    locks: DrivenMachine,
) -> None:
    assert locks.job(name='a', every=60, elapsed=10) == {'remaining': 50}
    before = locks.machine.snapshot()
    for elapsed in 10, 40:  # the same run, and an earlier one
        assert locks.job(name='a', every=60, elapsed=elapsed) == {'remaining': 50}
    assert locks.machine.snapshot() == before
    assert locks.job(name='a', every=60, elapsed=5) == {'remaining': 55}


@pytest.mark.parametrize(
    ('name', 'parameters', 'text'),
    [
        ('acquire', None, r'acquire takes \{name, owner, ttl\}: Expected `object`, got `null`'),
        ('acquire', {'name': 'a', 'owner': 'x'}, 'missing required field `ttl`'),
        ('acquire', {'name': 'a', 'owner': 'x', 'ttl': None}, 'Expected `float`, got `null`'),
        ('acquire', {'name': '', 'owner': 'x', 'ttl': 1}, '`name` must have 1 to 1024 bytes'),
        ('acquire', {'name': 'a', 'owner': '', 'ttl': 1}, '`owner` must have 1 to 1024 bytes'),
        ('acquire', {'name': 'a', 'owner': 'x', 'ttl': 0}, 'Expected `float` > 0.0'),
        ('renew', {'name': 'a', 'ttl': 1}, 'missing required field `token`'),
        ('renew', {'name': 'a', 'token': 0, 'ttl': 1}, 'Expected `int` >= 1'),
        ('renew', {'name': 'a', 'owner': 'x', 'token': 1, 'ttl': 1}, 'unknown field `owner`'),
        ('release', {'name': 'a'}, r'release takes \{name, token\}: .* field `token`'),
        ('release', {'name': 'x' * 1025, 'token': 1}, '`name` must have 1 to 1024 bytes'),
        ('holder', 'a', r'holder takes \{name\}: Expected `object`, got `str`'),
    ],
)
def test_invalid_parameters_are_rejected_and_change_nothing(
    locks: DrivenMachine, name: str, parameters: Any, text: str
) -> None:
    """The time of the state machine does not advance either."""
    locks.acquire(name='a', owner='x', ttl=10)
    locks.wait(20)
    before = locks.machine.snapshot()
    call = locks.machine.queries.get(name) or (lambda given: locks.apply(name, given))
    with pytest.raises(InvalidParameters, match=text):
        call(parameters)
    assert locks.machine.snapshot() == before


def test_subclass_of_lock_can_reset_its_own_attributes() -> None:
    class Audited(Lock):
        def __init__(self) -> None:
            super().__init__()
            self.audit = ['created']

        def reset(self) -> None:
            super().reset()
            self.audit.clear()

    locks = Audited()
    assert DrivenMachine(locks).acquire(name='door', owner='a', ttl=1)['acquired']
    assert locks.audit == ['created']
