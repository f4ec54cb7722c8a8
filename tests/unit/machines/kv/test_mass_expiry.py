"""`KeyValueStore`: if many keys and leases expire together, each command deletes some of them.

So no command takes long. This begins with `consensual 2`.
"""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensual.machines import KeyValueStore
from consensual.machines.kv.store import EXPIRY_LIMIT
from consensual.raft import RELEASE
from tests.support.driven import DrivenMachine
from tests.support.work import count_calls

for_each_protocol = pytest.mark.parametrize('protocol', [2, RELEASE])


def make_store(protocol: int = 2) -> DrivenMachine:
    store = DrivenMachine(KeyValueStore(), protocol)
    store.expire()
    return store


def keys_of(store: DrivenMachine) -> list[str]:
    """Return the keys that readers see."""
    return [item['key'] for item in store.range(prefix='', limit=10_000)['items']]


@for_each_protocol
def test_each_command_deletes_the_earliest_ones(protocol: int) -> None:
    store = make_store(protocol)
    names = [f'{number:04}' for number in range(2 * EXPIRY_LIMIT + 1)]
    for place, name in enumerate(names):
        store.put(key=name, value=1, ttl=10 + place / 1000)
    store.wait(20)
    assert keys_of(store) == names
    for number in (1, 2, 3):
        store.expire()
        assert keys_of(store) == names[number * EXPIRY_LIMIT :]
        assert (store.machine.next_expiry is None) == (number == 3)


@for_each_protocol
def test_keys_of_a_lease_are_deleted_together(protocol: int) -> None:
    """Also if they are more than the limit. Leases and keys take turns by their times."""
    store = make_store(protocol)
    store.put(key='first', value=1, ttl=10)
    store.grant(id=1, ttl=11)
    many = [f'{number:04}' for number in range(2 * EXPIRY_LIMIT)]
    store.transaction(success=[{'op': 'put', 'key': key, 'lease': 1} for key in many])
    store.put(key='last', value=1, ttl=12)
    store.wait(20)
    revision = store.machine.snapshot()['revision']
    store.expire()
    assert keys_of(store) == ['last']
    assert store.machine.snapshot()['revision'] == revision + 2
    store.expire()
    assert keys_of(store) == []


def make_store_with_backlog(protocol: int = 2) -> DrivenMachine:
    """Return a store in which the next two commands will delete keys that have expired earlier."""
    store = make_store(protocol)
    for number in range(2 * EXPIRY_LIMIT):
        store.put(key=f'{number:04}', value=1, ttl=100)
    return store


def test_in_protocol_2_a_key_that_waits_to_be_deleted_exists_for_every_command() -> None:
    """No reader has seen that it is gone. So a write replaces it, and can prolong its life."""
    store = make_store_with_backlog()
    for key in 'a', 'b':
        store.put(key=key, value=1, ttl=101)
    store.wait(200)
    assert store.cas(key='a', value=2, expected=None)['succeeded'] is False
    store.put(key='b', value=2, ttl=10)
    assert keys_of(store) == ['a', 'b']
    store.expire()
    assert keys_of(store) == ['b']


@pytest.mark.parametrize(
    ('action', 'parameters', 'result'),
    [
        ('cas', {'value': 2, 'expected': None}, {'succeeded': True, 'version': 305}),
        ('cas', {'value': 2, 'expected': 1}, {'succeeded': False, 'version': None}),
        ('delete', {}, {'deleted': False}),
    ],
)
@pytest.mark.parametrize('protocol', [3, RELEASE])
def test_from_protocol_3_on_cas_and_delete_never_find_an_expired_key(
    protocol: int, action: str, parameters: dict[str, Any], result: dict[str, Any]
) -> None:
    """Its expiry has a revision of its own, after those of the 100 earlier keys."""
    store = make_store_with_backlog()
    store.protocol = protocol
    store.put(key='a', value=1, ttl=101)
    store.put(key='b', value=1, ttl=1000)
    assert store.machine.snapshot()['revision'] == 203
    store.wait(200)
    assert store.apply(action, {'key': 'a', **parameters}) == result
    assert store.delete(key='b') == {'deleted': True}


@for_each_protocol
def test_lease_that_waits_to_be_deleted_can_be_kept_alive(protocol: int) -> None:
    """What remains of it is never negative."""
    store = make_store_with_backlog(protocol)
    store.grant(id=1, ttl=101)
    store.wait(200)
    store.expire()
    assert store.lease(id=1)['remaining'] == 0
    assert store.keep_alive(id=1)['ttl'] == 101
    store.expire()
    assert store.lease(id=1)['remaining'] == 101


@pytest.mark.parametrize('protocol', [1, 2, 3, RELEASE])
@given(
    commands=st.lists(
        st.tuples(
            st.sampled_from(['put', 'put', 'delete', 'grant', 'keep_alive', 'transaction']),
            st.integers(1, 6),
            st.sampled_from([0.5, 1.0, 3.0]),
            st.sampled_from([0.0, 0.0, 0.0, 1.0, 4.0]),
        ),
        max_size=60,
    ),
    every=st.integers(1, 5),
)
def test_restarted_node_deletes_the_same_keys(
    protocol: int, commands: list[tuple[str, int, float, float]], every: int
) -> None:
    """Only what is in a snapshot decides which keys are the earliest ones.

    every: the number of commands between two restarts.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr('consensual.machines.kv.store.EXPIRY_LIMIT', 2)
        store = make_store()
        store.protocol = protocol
        restarted = store.copy(KeyValueStore())
        for count, (action, number, ttl, pause) in enumerate(commands):
            parameters: dict[str, Any] = {
                'put': {'key': f'{number}', 'value': count, 'ttl': ttl},
                'delete': {'key': f'{number}'},
                'grant': {'id': number, 'ttl': ttl},
                'keep_alive': {'id': number},
                'transaction': {
                    'success': [{'op': 'put', 'key': f'{key}', 'lease': number} for key in (1, 2)]
                },
            }[action]
            for machine in store, restarted:
                machine.wait(pause)
            assert store.apply(action, parameters) == restarted.apply(action, parameters)
            assert json.dumps(store.machine.snapshot()) == json.dumps(restarted.machine.snapshot())
            if count % every == 0:
                restarted = restarted.copy(KeyValueStore())


@pytest.mark.more
@for_each_protocol
def test_cost_of_a_command_does_not_grow_with_the_number_of_expired_keys(protocol: int) -> None:
    """Also if their expiry times have been changed, so that the old ones have to be skipped."""

    def longest(keys: int) -> int:
        store = make_store(protocol)
        for lifetime in 10, 20:
            for number in range(keys):
                store.put(key=f'{number:05}', value=1, ttl=lifetime)
            store.wait(0.1)
        costs = []
        while store.machine.next_expiry is not None:
            store.wait(9)
            with count_calls() as calls:
                store.expire()
            costs += calls
        return max(costs)

    assert longest(4000) < 2 * longest(500)
