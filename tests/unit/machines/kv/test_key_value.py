"""`KeyValueStore`: the results of its actions and queries (docs/reference/machines.md)."""

from typing import Any

import msgspec
import pytest

from consensual.machines import KeyValueStore
from consensual.raft import RELEASE, Context, StateMachine
from tests.support.driven import DrivenMachine, first_version
from tests.support.ids import readable

VALUES = [None, True, 0, -1.5, 'text', '', [], {}, [1, [None]], {'z': {'b': [False]}, 'a': 2}]


@pytest.fixture(name='store', params=[1, RELEASE])
def make_store(request: pytest.FixtureRequest) -> DrivenMachine:
    return DrivenMachine(KeyValueStore(), protocol=request.param)


def test_key_value_store_is_a_state_machine() -> None:
    """It also supports snapshots, which the compaction of the log needs."""
    store = KeyValueStore()
    assert isinstance(store, StateMachine)
    assert callable(store.snapshot)
    assert callable(store.restore)
    assert {'put', 'delete', 'cas', 'transaction'} < set(store.processors)
    assert {'get', 'range', 'changes', 'read'} < set(store.queries)


# put, get, delete


def test_put_returns_the_version_and_get_returns_value_and_version(store: DrivenMachine) -> None:
    """A version is the revision at which the value was written."""
    first = first_version(store)
    assert store.put(key='a', value='one') == {'version': first}
    assert store.put(key='b', value='two') == {'version': first + 1}
    assert store.get(key='a') == {'value': 'one', 'version': first}
    assert store.put(key='a', value='three') == {'version': first + 2}
    assert store.get(key='a') == {'value': 'three', 'version': first + 2}


@pytest.mark.parametrize('value', VALUES, ids=readable)
def test_value_can_be_any_json_value(store: DrivenMachine, value: Any) -> None:
    """Null differs from a missing key. Texts show the order of fields, and 1 differs from True."""
    assert store.get(key='a') is None
    store.put(key='a', value=value)
    assert repr(store.get(key='a')) == repr({'value': value, 'version': first_version(store)})


def test_value_can_be_written_differently_in_json(store: DrivenMachine) -> None:
    """The store keeps the text of a value, but compares and returns the value itself."""
    text = '{"value": { "a" : [1E2, "\\u00e9"] }, "key": "a"}'
    store.machine.processors['put'](msgspec.Raw(text), context=Context(index=1, term=1, time=0))
    assert store.get(key='a') == {'value': {'a': [100, 'é']}, 'version': 1}
    assert store.cas(key='a', expected={'a': [100, 'é']}, value=1)['succeeded']


def test_delete_returns_whether_the_key_existed(store: DrivenMachine) -> None:
    store.put(key='a', value=None)
    assert store.delete(key='a') == {'deleted': True}
    assert store.get(key='a') is None
    assert store.delete(key='a') == {'deleted': False}
    assert store.range(prefix='')['items'] == []


# compare and set


def test_cas_by_version_succeeds_only_for_the_present_version(store: DrivenMachine) -> None:
    """It returns the new version on success, and the present one on failure.

    So it detects a value that was changed and restored (the ABA problem), and a deletion.
    """
    first, _, last = (store.put(key='a', value=value)['version'] for value in 'xyx')
    assert store.cas(key='a', value='z', version=first) == {'succeeded': False, 'version': last}
    assert store.get(key='a') == {'value': 'x', 'version': last}
    assert store.cas(key='a', value='z', version=last) == {'succeeded': True, 'version': 5}
    assert store.get(key='a') == {'value': 'z', 'version': 5}
    store.delete(key='a')
    assert store.cas(key='a', value='x', version=5) == {'succeeded': False, 'version': None}
    assert store.get(key='a') is None


def test_cas_that_expects_null_succeeds_only_for_a_missing_key(store: DrivenMachine) -> None:
    """It fails even if the stored value is null."""
    first = first_version(store)
    assert store.cas(key='a', value=None, expected=None) == {'succeeded': True, 'version': first}
    assert store.cas(key='a', value=2, expected=None) == {'succeeded': False, 'version': first}
    assert store.get(key='a') == {'value': None, 'version': first}


@pytest.mark.parametrize(
    ('present', 'expected'),
    [*((it, it) for it in VALUES[1:]), (1, 1.0), ({'a': 1, 'b': [2]}, {'b': [2.0], 'a': 1})],
)
def test_cas_succeeds_for_an_equal_value(store: DrivenMachine, present: Any, expected: Any) -> None:
    """RFC 6902 §4.6: 1 and 1.0 are equal, and the order of fields does not matter."""
    store.put(key='a', value=present)
    result = store.cas(key='a', value='new', expected=expected)
    assert result == {'succeeded': True, 'version': first_version(store) + 1}


@pytest.mark.parametrize(
    ('present', 'expected'),
    [
        (1, True),
        (False, 0),
        ([1], [True]),
        ({'a': [0]}, {'a': [False]}),
        ({'a': 1}, {'a': 1, 'b': None}),
        ([1, 2], [1]),
        ('1', 1),
        ([], {}),
        (0, ''),
    ],
)
def test_cas_fails_for_a_different_json_value(
    store: DrivenMachine, present: Any, expected: Any
) -> None:
    """Python considers some of these values equal, for example 1 and True."""
    store.put(key='a', value=present)
    assert store.cas(key='a', value='new', expected=expected)['succeeded'] is False
    assert store.get(key='a') == {'value': present, 'version': first_version(store)}


# range


def keys_of(result: Any) -> list[str]:
    return [item['key'] for item in result['items']]


def test_range_returns_the_keys_with_a_prefix_in_order(store: DrivenMachine) -> None:
    """The order is the one of the code points, not the order of the writes."""
    for key in 'b/2', 'a', 'b', 'b/10', 'c', 'b/1', 'b/é', 'b/\U0001f600', 'b/\uffff':
        store.put(key=key, value=key.upper())
    result = store.range(prefix='b/')
    assert keys_of(result) == ['b/1', 'b/10', 'b/2', 'b/é', 'b/\uffff', 'b/\U0001f600']
    assert result['items'][0] == {'key': 'b/1', 'value': 'B/1', 'version': first_version(store) + 5}
    assert result['more'] is False
    assert keys_of(store.range(prefix=''))[:2] == ['a', 'b']
    assert keys_of(store.range(prefix='x')) == []


def test_range_returns_pages(store: DrivenMachine) -> None:
    """If `more` is true, `after` with the last key of the page returns the next one."""
    for number in range(5):
        store.put(key=f'k{number}', value=number)
    store.put(key='l', value=None)
    page = store.range(prefix='k', limit=2)
    assert (keys_of(page), page['more']) == (['k0', 'k1'], True)
    page = store.range(prefix='k', limit=2, after='k1')
    assert (keys_of(page), page['more']) == (['k2', 'k3'], True)
    page = store.range(prefix='k', limit=2, after='k3')
    assert (keys_of(page), page['more']) == (['k4'], False)


def test_range_can_start_after_a_key_that_does_not_exist(store: DrivenMachine) -> None:
    """`after` is a position in the order of keys."""
    for key in 'a1', 'a2', 'a2\0', 'a3':
        store.put(key=key, value=0)
    store.delete(key='a2')
    assert keys_of(store.range(prefix='a', after='a2')) == ['a2\0', 'a3']
    assert keys_of(store.range(prefix='a', after='Z')) == ['a1', 'a2\0', 'a3']
    assert keys_of(store.range(prefix='a', after='b')) == []


def test_range_returns_1000_items_by_default(store: DrivenMachine) -> None:
    for number in range(1001):
        store.put(key=f'{number:04}', value=None)
    page = store.range(prefix='')
    assert (len(page['items']), page['more']) == (1000, True)
    page = store.range(prefix='', limit=1001)
    assert (len(page['items']), page['more']) == (1001, False)


def test_page_of_large_values_ends_at_about_1_mib(store: DrivenMachine) -> None:
    """The value that exceeds the limit is included, so no page is empty."""
    for key in 'abc':
        store.put(key=key, value='x' * 600_000)
    page = store.range(prefix='')
    assert (keys_of(page), page['more']) == (['a', 'b'], True)
    page = store.range(prefix='', after='b')
    assert (keys_of(page), page['more']) == (['c'], False)


# isolation of the state


def test_changing_a_result_does_not_change_the_store(store: DrivenMachine) -> None:
    """Results are deep copies."""
    store.put(key='a', value={'list': [1]})
    before = store.machine.snapshot()
    store.get(key='a')['value']['list'].append(2)
    store.range(prefix='')['items'][0]['value']['list'].clear()
    assert store.get(key='a')['value'] == {'list': [1]}
    assert store.machine.snapshot() == before


def test_reset_deletes_all_keys_and_the_time(store: DrivenMachine) -> None:
    """The time starts again with the new log."""
    store.wait(100)
    store.put(key='a', value=1, ttl=1)
    store.put(key='b', value=1)
    store.machine.reset()
    assert store.range(prefix='')['items'] == []
    assert store.machine.snapshot() == KeyValueStore().snapshot()
