"""`KeyValueStore`: a key with a ttl expires by the time of the log (docs/design.md §4, Time).

The version of a key is the number of the command that wrote it.
"""

import json
from math import inf
from typing import Any

import pytest

from consensual.machines import KeyValueStore
from consensual.raft import RELEASE
from tests.support.driven import DrivenMachine, first_version


@pytest.fixture(name='store', params=[1, RELEASE])
def make_store(request: pytest.FixtureRequest) -> DrivenMachine:
    store = DrivenMachine(KeyValueStore(), protocol=request.param)
    store.wait(1000.0)  # so that the time when a key expires differs from its ttl
    return store


def update_read_time(store: DrivenMachine) -> None:
    """Apply a command that changes no key. Reads see the time of the latest command."""
    assert store.delete(key='nothing') == {'deleted': False}


def test_key_is_missing_from_the_moment_when_its_ttl_ends(store: DrivenMachine) -> None:
    """The ttl is in seconds, from the time of the command that wrote the key.

    Reads see the time of the latest command. Otherwise two nodes could return different results.
    """
    store.put(key='a', value=1, ttl=5)
    store.wait(4.999)
    update_read_time(store)
    assert store.get(key='a') == {'value': 1, 'version': first_version(store)}
    store.wait(0.001)
    assert store.get(key='a') == {'value': 1, 'version': first_version(store)}
    assert store.delete(key='a') == {'deleted': False}
    assert store.get(key='a') is None
    assert store.range(prefix='')['items'] == []


@pytest.mark.parametrize('name', ['expected', 'version'])
def test_cas_treats_an_expired_key_as_missing(store: DrivenMachine, name: str) -> None:
    """A `cas` with the old value or version fails, and one that expects a missing key succeeds."""
    first = first_version(store)
    store.put(key='a', value=first, ttl=5)
    store.wait(5)
    assert store.cas(key='a', value=2, **{name: first}) == {'succeeded': False, 'version': None}
    assert store.cas(key='a', value=2, expected=None) == {'succeeded': True, 'version': first + 2}
    store.wait(5)
    update_read_time(store)
    assert store.get(key='a') == {'value': 2, 'version': first + 2}, 'it has not got its old ttl'


@pytest.mark.parametrize(
    ('writes', 'lifetime'),
    [
        ([('put', {'value': 2, 'ttl': 2})], 2),
        ([('put', {'value': 2, 'ttl': 20})], 20),
        ([('put', {'value': 2})], inf),
        ([('cas', {'value': 2, 'expected': 1})], inf),
        ([('put', {'value': 2}), ('cas', {'value': 3, 'expected': 2, 'ttl': 2})], 2),
        ([('cas', {'value': 2, 'expected': 7})], 10),  # it fails
        ([('delete', {}), ('put', {'value': 2})], inf),
    ],
    ids=str,
)
def test_ttl_of_the_latest_write_counts(store: DrivenMachine, writes: Any, lifetime: float) -> None:
    """It may be shorter or longer than the earlier one, or there may be none."""
    store.put(key='a', value=1, ttl=10)
    for action, parameters in writes:
        store.apply(action, {'key': 'a', **parameters})
    for seconds in range(1, 22):
        store.wait(1)
        update_read_time(store)
        assert (store.get(key='a') is not None) is (seconds < lifetime)


@pytest.mark.parametrize('store', [1], indirect=True)
def test_all_expired_keys_are_missing_immediately_in_protocol_1(store: DrivenMachine) -> None:
    """However many there are. Later protocol versions have a limit: see `test_mass_expiry`."""
    for number in range(1000):
        store.put(key=f'{number}', value=number, ttl=5)
    store.put(key='x', value=None)
    store.wait(5)
    update_read_time(store)
    assert [item['key'] for item in store.range(prefix='')['items']] == ['x']
    assert [*store.machine.snapshot()['records']] == ['x']
    json.dumps(store.machine.snapshot(), allow_nan=False)
    assert store.get(key='999') is None
    assert store.cas(key='998', value=1, expected=None)['succeeded'] is True
    assert store.delete(key='997') == {'deleted': False}
