"""The quota of the key-value store, and the limit for the work of one transaction."""

from collections.abc import Callable
from typing import Any

import pytest

from consensual._protocol_versions import ASCII_TRANSACTIONS
from consensual.machines import KeyValueStore, QuotaExceeded
from consensual.machines.kv import transactions
from consensual.raft import RELEASE
from consensual.raft.errors import TooLarge
from tests.support.driven import DrivenMachine
from tests.support.work import count_calls

ALL = {'key': '\0', 'end': '\0'}


def new_store(keys: int = 0, size: int = 100, *, release: int = RELEASE) -> DrivenMachine:
    store = DrivenMachine(KeyValueStore(), protocol=release)
    puts = [{'op': 'put', 'key': f'k{number}', 'value': 'x' * size} for number in range(keys)]
    store.transaction(success=puts)
    return store


def set_quota(store: DrivenMachine, limit: int, *, is_automatic: bool = False) -> int:
    store.apply('@quota', {'limit': limit, 'is_automatic': is_automatic})
    return int(store.quota()['limit'])


def full_store() -> DrivenMachine:
    store = new_store(10)
    store.grant(id=7, ttl=60)
    store.put(key='brief', value=1, ttl=5)
    set_quota(store, store.quota()['size'])
    return store


GROWING: dict[str, Callable[[DrivenMachine], Any]] = {
    'put': lambda it: it.put(key='new', value=1),
    'longer value': lambda it: it.put(key='k0', value='x' * 200),
    'cas': lambda it: it.cas(key='new', value=1, expected=None),
    'base64_put': lambda it: it.base64_put(key='bmV3', value=''),
    'base64_transaction': lambda it: it.base64_transaction(success=[{'op': 'put', 'key': 'bmV3'}]),
    'transaction': lambda it: it.transaction(
        success=[{'op': 'put', 'key': 'k0'}, {'op': 'put', 'key': 'new'}]
    ),
    'grant': lambda it: it.grant(ttl=60),
}


@pytest.mark.parametrize('write', GROWING)
def test_full_store_refuses_to_grow_until_space_is_freed(write: str) -> None:
    store = full_store()
    before = store.machine.snapshot()
    with pytest.raises(QuotaExceeded):
        GROWING[write](store)
    assert store.machine.snapshot() | {'quota': before['quota']} == before
    assert store.quota()['is_exceeded']
    store.transaction(success=[{'op': 'delete', 'key': 'k1', 'end': 'k9'}])
    assert not store.quota()['is_exceeded']
    GROWING[write](store)


def test_store_beyond_its_quota_still_deletes_renews_expires_compacts_and_reads() -> None:
    store = full_store().copy(KeyValueStore())
    set_quota(store, 1)
    assert store.delete(key='k0') == {'deleted': True}
    assert store.keep_alive(id=7)['ttl'] == 60
    revision = store.put(key='k1', value='shorter')['version']
    assert 'error' not in store.compact(revision=revision)
    store.wait(6)
    assert 'error' not in store.revoke(id=7)
    assert (store.get(key='brief'), store.get(key='k1')['value']) == (None, 'shorter')


def test_restored_store_has_the_same_size_and_quota() -> None:
    store = full_store()
    with pytest.raises(QuotaExceeded):
        store.put(key='new', value=1)
    assert store.copy(KeyValueStore()).quota() == store.quota()
    store.put(key='k0', value='ä')
    store.delete(key='k1')
    store.wait(100)
    store.expire()
    assert store.copy(KeyValueStore()).quota() == store.quota()


@pytest.mark.parametrize(('spare', 'is_full'), [(0, True), (2, False)])
def test_refused_write_raises_no_alarm_if_the_store_is_less_than_half_full(
    spare: int, *, is_full: bool
) -> None:
    """The result of the command that disarms the alarm depends on it."""
    store = new_store(10)
    limit = set_quota(store, 2 * store.quota()['size'] + spare)
    with pytest.raises(QuotaExceeded):
        store.put(key='new', value='x' * limit)
    assert store.quota()['is_exceeded'] is is_full


def test_first_automatic_quota_leaves_headroom_but_later_ones_add_none() -> None:
    store = new_store(10, 500_000)
    limit = set_quota(store, 1000, is_automatic=True)
    assert limit >= 1.25 * store.quota()['size'] - 1
    store.put(key='new', value='x' * 500_000)
    assert set_quota(store, 2000, is_automatic=True) == limit
    assert set_quota(store, 3000) == 3000


def nested(step: dict[str, Any]) -> dict[str, Any]:
    return {'op': 'transaction', 'compare': [step]}


COSTLY: dict[str, dict[str, Any]] = {
    'comparisons': {'compare': [ALL | {'relation': '>'}] * 1000},
    'nested comparisons': {'success': [nested(ALL)] * 1000},
    'ranges': {'success': [{'op': 'range', 'is_count': True, **ALL}] * 1000},
    'old revisions': {'success': [{'op': 'range', 'revision': 1, **ALL}] * 1000},
    'one key': {'success': [{'op': 'range', 'key': 'k0'}] * 2000},
    'old revisions of one key': {'success': [{'op': 'range', 'key': 'k0', 'revision': 1}] * 900},
    'own writes': {
        'success': [{'op': 'put', 'key': 'new', 'value': 'x' * 10_000}]
        + [{'op': 'range', 'key': 'new'}] * 1000
    },
    'ranges of own writes': {
        'success': [{'op': 'put', 'key': f'n{number}'} for number in range(100)]
        + [{'op': 'range', 'key': 'n', 'end': 'o', 'is_count': True}] * 900
    },
    'ranges of later writes': {
        'success': [{'op': 'put', 'key': 'n'}, {'op': 'range', 'key': 'n', 'end': 'o'}]
        + [{'op': 'put', 'key': f'n{number}'} for number in range(100)]
        + [{'op': 'range', 'key': 'n', 'end': 'o', 'is_count': True}] * 900
    },
    'copies for the history': {
        'success': [{'op': 'put', 'key': 'new', 'value': 'x' * 10_000}]
        + [{'op': 'put', 'key': 'new', 'value': None}] * 1000
    },
}


@pytest.fixture
def _small_allowance(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, 'WORK_ALLOWANCE', 1 << 18)


@pytest.mark.usefixtures('_small_allowance')
@pytest.mark.parametrize('kind', COSTLY)
@pytest.mark.parametrize('release', [3, 4, RELEASE])
def test_costly_transaction_is_refused_before_its_work_is_done(kind: str, release: int) -> None:
    store = new_store(200, release=release)
    before = store.machine.snapshot()
    with count_calls() as calls, pytest.raises(TooLarge):
        store.transaction(**COSTLY[kind])
    # Visiting the 200 keys in each of 1,000 steps takes many more. The check for ASCII is linear.
    assert calls[0] < (50_000 if release < ASCII_TRANSACTIONS else 70_000)
    assert store.machine.snapshot() == before


@pytest.mark.usefixtures('_small_allowance')
def test_entry_of_an_earlier_protocol_version_keeps_its_meaning_but_a_query_is_refused() -> None:
    store = new_store(10, 10_000, release=2)
    costly = {'compare': [ALL | {'field': 'value', 'relation': '>', 'operand': ''}] * 10}
    assert store.transaction(**costly)['succeeded']
    with pytest.raises(TooLarge):
        store.read(**costly)


@pytest.mark.usefixtures('_small_allowance')
def test_transaction_may_compare_and_read_a_store_of_any_size() -> None:
    store = new_store(100, 10_000)
    steps = [{'op': 'range', **ALL}, {'op': 'range', 'key': 'k0'}]
    result = store.read(compare=[ALL | {'relation': '>'}, {'key': 'new'}], success=steps)
    assert [response['count'] for response in result['responses']] == [100, 1]


@pytest.mark.usefixtures('_small_allowance')
@pytest.mark.parametrize(
    'step',
    [
        {'op': 'range', 'has_values': False, 'sort_by': 'version', **ALL},
        {'op': 'range', 'is_count': True, **ALL},
        {'op': 'range', 'limit': 1, 'sort_by': 'create_revision', **ALL},
        nested(ALL),
    ],
)
def test_values_that_are_not_read_count_only_in_commands_of_protocol_version_3(step: Any) -> None:
    earlier, present = (new_store(30, 10_000, release=release) for release in (3, 4))
    expected = present.read(success=[step])['responses'] * 3
    assert present.transaction(success=[step] * 3)['responses'] == expected
    assert earlier.read(success=[step] * 3)['responses'] == expected
    with pytest.raises(TooLarge):
        earlier.transaction(success=[step] * 3)


@pytest.mark.usefixtures('_small_allowance')
@pytest.mark.parametrize(
    'options', [{}, {'limit': 29}, {'limit': 1, 'has_values': False, 'sort_by': 'value'}]
)
def test_values_count_if_they_are_returned_or_sorted(options: dict[str, Any]) -> None:
    with pytest.raises(TooLarge):
        new_store(30, 10_000).read(success=[{'op': 'range', **ALL, **options}] * 3)
