"""The queue of a `Lock`: waiting callers get the lock in the order in which they asked.

`DrivenMachine` numbers the commands, and a token is the number of the command that got the lock.
"""

from typing import Any

import pytest

from consensual.machines import Lock
from consensual.machines.lock import WAITING_LIMIT
from consensual.raft import RELEASE
from tests.support.driven import DrivenMachine


@pytest.fixture(name='locks', params=[2, RELEASE])
def make_locks(request: pytest.FixtureRequest) -> DrivenMachine:
    locks = DrivenMachine(Lock(), protocol=request.param)
    locks.wait(1000.0)
    return locks


def ask(locks: DrivenMachine, owner: str) -> bool:
    """Ask for the lock 'a', and join its queue if another owner has it."""
    return bool(locks.join_queue(name='a', owner=owner, ttl=10)['acquired'])


def release(locks: DrivenMachine) -> None:
    assert locks.release(name='a', token=locks.holder(name='a')['token']) == {'released': True}


def seconds_left(locks: DrivenMachine, owner: str = '') -> Any:
    """Return in how many seconds an owner can get the lock; None if it should ask now."""
    lease = locks.lease(name='a', owner=owner)
    return None if lease is None else lease['end'] - lease['time']


def test_owners_get_the_lock_in_the_order_in_which_they_asked(locks: DrivenMachine) -> None:
    """Also if the last holder asks again at once."""
    assert [ask(locks, owner) for owner in 'xyz'] == [True, False, False]
    turns = ''
    for _ in range(6):
        holder = locks.holder(name='a')['owner']
        turns += holder
        release(locks)
        assert not ask(locks, holder)
        (first,) = (owner for owner in 'xyz' if seconds_left(locks, owner) is None)
        assert ask(locks, first)
    assert turns == 'xyzxyz'


def test_refused_owner_learns_who_has_the_lock_or_comes_first(locks: DrivenMachine) -> None:
    request = {'name': 'a', 'ttl': 10}
    held = {'acquired': False, 'owner': 'x', 'token': 1, 'remaining': 10.0}
    kept = {'acquired': False, 'owner': 'y', 'token': 0, 'remaining': 2.0}
    assert locks.join_queue(owner='x', **request) == held | {'acquired': True}
    assert locks.join_queue(owner='y', **request) == held
    release(locks)
    assert locks.join_queue(owner='z', **request) == kept


def test_owner_that_does_not_use_its_turn_loses_its_place(locks: DrivenMachine) -> None:
    """The lock is kept for it for two seconds."""
    for owner in 'xyz':
        ask(locks, owner)
    release(locks)
    locks.wait(1.9)
    assert not ask(locks, 'z')
    locks.wait(0.1)
    assert ask(locks, 'z')
    release(locks)
    assert ask(locks, 'x')  # y has no place any more


def test_many_owners_that_vanished_delay_the_others_only_for_seconds(locks: DrivenMachine) -> None:
    ask(locks, 'x')
    for number in range(200):
        ask(locks, f'vanished {number}')
    ask(locks, 'y')
    release(locks)
    assert seconds_left(locks, 'y') == 16
    locks.wait(16)
    assert ask(locks, 'y')


def test_place_lasts_while_the_lock_is_held(locks: DrivenMachine) -> None:
    """Its owner does nothing meanwhile. If the holder fails, only the first one asks at once."""
    for owner in 'xyz':
        ask(locks, owner)
    for _ in range(100):
        locks.wait(9)
        assert locks.renew(name='a', token=1, ttl=10) == {'renewed': True}
    assert (seconds_left(locks, 'y'), seconds_left(locks, 'z')) == (10, 12)
    locks.wait(10)
    assert not ask(locks, 'z')
    assert ask(locks, 'y')


def test_owner_can_leave_the_queue(locks: DrivenMachine) -> None:
    """Or the lock, if it has that already."""
    for owner in 'xyz':
        ask(locks, owner)
    assert locks.leave_queue(name='a', owner='y') == {'left': True}
    assert locks.leave_queue(name='a', owner='y') == {'left': False}
    assert locks.leave_queue(name='a', owner='x') == {'left': True}
    assert ask(locks, 'z')


def test_owner_without_a_place_asks_again(locks: DrivenMachine) -> None:
    """It may have lost its place while its process was paused."""
    ask(locks, 'x')
    assert seconds_left(locks, 'y') is None
    ask(locks, 'y')
    assert seconds_left(locks, 'y') == 10


def test_owners_that_use_acquire_share_one_place(locks: DrivenMachine) -> None:
    """Earlier versions know only this command. One of them gets the lock in each round."""
    request = {'name': 'a', 'ttl': 10}
    ask(locks, 'x')
    ask(locks, 'y')
    for owner in 'opq':
        assert not locks.acquire(owner=owner, **request)['acquired']
    ask(locks, 'z')
    release(locks)
    assert not locks.acquire(owner='o', **request)['acquired']
    assert seconds_left(locks) == 2
    assert ask(locks, 'y')
    release(locks)
    assert seconds_left(locks) is None
    assert not ask(locks, 'z')
    assert locks.acquire(owner='p', **request)['acquired']
    release(locks)
    assert ask(locks, 'z')


def test_free_lock_goes_to_the_first_acquire_if_none_has_joined_the_queue(
    locks: DrivenMachine,
) -> None:
    """That is what `acquire` has always done."""
    request = {'name': 'a', 'ttl': 10}
    assert locks.acquire(owner='x', **request)['acquired']
    assert not locks.acquire(owner='y', **request)['acquired']
    release(locks)
    assert locks.acquire(owner='z', **request)['acquired']


def test_queues_begin_with_consensual_2_while_a_lock_is_held(locks: DrivenMachine) -> None:
    """Until then, the state is that of `consensual 1`, and so is its snapshot."""
    locks.protocol = 1
    request = {'name': 'a', 'ttl': 10}
    locks.acquire(owner='x', **request)
    assert not locks.acquire(owner='y', **request)['acquired']
    assert locks.machine.snapshot().keys() == {'time', 'records', 'expiries'}
    copy = locks.copy(Lock())
    for each in locks, copy:
        each.protocol = 2
        assert not ask(each, 'z')
        assert not each.acquire(owner='y', **request)['acquired']
        assert each.renew(name='a', token=1, ttl=10) == {'renewed': True}
        release(each)
        assert not each.acquire(owner='y', **request)['acquired']
        assert ask(each, 'z')


def test_snapshot_contains_the_queues(locks: DrivenMachine) -> None:
    for owner in 'xyz':
        ask(locks, owner)
    copy = locks.copy(Lock())
    for each in locks, copy:
        release(each)
        assert not ask(each, 'z')
        assert ask(each, 'y')
    assert copy.machine.snapshot() == locks.machine.snapshot()


def test_queue_ends_when_all_had_their_turn(locks: DrivenMachine) -> None:
    """So vanished owners of locks that are used only once do not fill the memory."""
    for owner in 'xyz':
        ask(locks, owner)
    release(locks)
    assert 'queues' in locks.machine.snapshot()
    locks.wait(4)
    locks.acquire(name='b', owner='x', ttl=10)
    assert 'queues' not in locks.machine.snapshot()


def test_queue_has_a_limited_length(locks: DrivenMachine) -> None:
    """The oldest places are removed, because most of their owners vanished long ago."""
    ask(locks, 'x')
    for number in range(WAITING_LIMIT + 1):
        ask(locks, str(number))
    release(locks)
    assert not ask(locks, str(WAITING_LIMIT))
    assert ask(locks, '1')
