"""Numbers that state machines hand out are greater than all earlier ones, also after a disaster.

A new cluster has lost the latest entries, so it uses their indexes again; see `raft.core.epochs`.
"""

import pytest

from consensual.machines import KeyValueStore, Lock
from consensual.raft import RELEASE
from tests.support.driven import DrivenMachine

NEW_CLUSTER = 1_000_000
"""The term with which a cluster begins that has the data of an earlier one."""


def lose_the_end(machine: DrivenMachine, backup: DrivenMachine) -> None:
    """Continue in a new cluster, which has only what the backup has."""
    machine.machine, machine.index, machine.time = backup.machine, backup.index, backup.time
    machine.term = NEW_CLUSTER


@pytest.fixture(name='locks', params=[2, RELEASE])
def make_locks(request: pytest.FixtureRequest) -> DrivenMachine:
    return DrivenMachine(Lock(), protocol=request.param)


@pytest.fixture(name='store', params=[2, RELEASE])
def make_store(request: pytest.FixtureRequest) -> DrivenMachine:
    store = DrivenMachine(KeyValueStore(), protocol=request.param)
    store.expire()
    store.wait(1.0)
    return store


def test_token_is_greater_than_all_that_were_lost(locks: DrivenMachine) -> None:
    backup = locks.copy(Lock())
    for _ in range(15):
        last = locks.acquire(name='a', owner='x', ttl=1)['token']
        locks.wait(1)
    lose_the_end(locks, backup)
    assert locks.acquire(name='a', owner='y', ttl=1)['token'] > last
    assert locks.renew(name='a', token=last, ttl=1) == {'renewed': False}


def test_tokens_are_indexes_until_consensual_2_is_in_use(locks: DrivenMachine) -> None:
    """Nodes of `consensual 1` must have the same state."""
    locks.protocol, locks.term = 1, NEW_CLUSTER
    assert locks.acquire(name='a', owner='x', ttl=1)['token'] == 1
    locks.protocol = 2
    assert locks.acquire(name='a', owner='x', ttl=1)['token'] == 1
    assert locks.acquire(name='b', owner='x', ttl=1)['token'] > 100_000_000_000


def test_revisions_and_leases_are_greater_than_all_that_were_lost(store: DrivenMachine) -> None:
    """After the first one, revisions grow by one again."""
    backup = store.copy(KeyValueStore())
    for _ in range(15):
        version = store.put(key='a', value=1)['version']
        lease = store.grant(ttl=1)['id']
    lose_the_end(store, backup)
    first = store.put(key='a', value=2)['version']
    assert first > version
    assert store.put(key='a', value=2)['version'] == first + 1
    assert store.grant(ttl=1)['id'] > lease


@pytest.mark.asyncio
async def test_watcher_of_changes_that_were_lost_must_read_the_keys_again(
    store: DrivenMachine,
) -> None:
    """Otherwise it would keep values that do not exist any more."""
    backup = store.copy(KeyValueStore())
    version = store.put(key='a', value=1)['version']
    lose_the_end(store, backup)
    store.put(key='b', value=2)
    answer = await store.machine.queries['changes']({'prefix': '', 'since': version})
    assert answer['error']
