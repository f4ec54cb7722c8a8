"""`KeyValueStore`: revisions, as etcd counts them; see the module `machines.kv.store`."""

from typing import Any

import pytest

from consensual._protocol_versions import ASCII_TRANSACTIONS
from consensual.machines import KeyValueStore
from consensual.machines.kv.store import parse_record
from consensual.raft import RELEASE
from tests.support.driven import DrivenMachine

before_retention = pytest.mark.parametrize('store', [1, 2], indirect=True)
"""Later protocol versions have other limits for the history: see `test_retention`."""


@pytest.fixture(name='store', params=[1, RELEASE])
def make_store(request: pytest.FixtureRequest) -> DrivenMachine:
    store = DrivenMachine(KeyValueStore(), protocol=request.param)
    store.expire()  # from now on the store counts revisions; the leader sends this command at first
    store.wait(1.0)
    return store


def put(key: str, value: str = '', **options: Any) -> Any:
    """Return the operation of a transaction that writes a key."""
    return {'op': 'put', 'key': key, 'value': value, **options}


def read_range(key: str, end: str = '', **options: Any) -> Any:
    """Return the operation of a transaction that reads keys."""
    return {'op': 'range', 'key': key, 'end': end, **options}


def records(store: DrivenMachine, **options: Any) -> Any:
    """Return all keys, or their numbers at an earlier revision."""
    result = store.read(success=[read_range('\0', '\0', **options)])
    if 'error' in result:
        return result['error']
    found = {key: parse_record(text) for key, text in result['responses'][0]['records'].items()}
    return [
        (key, int(record.create_revision), int(record.mod_revision), int(record.version))
        for key, record in found.items()
    ]


def test_each_command_that_changes_something_adds_one_to_the_revision(store: DrivenMachine) -> None:
    """Commands that change nothing do not."""
    assert store.put(key='a', value=1) == {'version': 2}
    assert store.delete(key='b') == {'deleted': False}
    assert store.cas(key='a', value=1, expected=2) == {'succeeded': False, 'version': 2}
    store.wait(1.0)
    store.expire()
    assert store.cas(key='a', value=2, version=2) == {'succeeded': True, 'version': 3}
    store.delete(key='a')
    assert store.put(key='a', value=1) == {'version': 5}


def test_record_has_the_revisions_of_its_creation_and_its_latest_change(
    store: DrivenMachine,
) -> None:
    """After a deletion, the key is created again."""
    for key in 'a', 'b', 'a':
        store.put(key=key, value=1)
    assert records(store) == [('a', 2, 4, 2), ('b', 3, 3, 1)]
    store.delete(key='a')
    store.put(key='a', value=1)
    assert records(store) == [('a', 6, 6, 1), ('b', 3, 3, 1)]


def test_all_changes_of_a_transaction_have_the_same_revision(store: DrivenMachine) -> None:
    store.transaction(success=[put('b'), put('a'), {'op': 'delete', 'key': 'b'}, put('c')])
    assert records(store) == [('a', 2, 2, 1), ('c', 2, 2, 1)]


def test_each_expiry_has_a_revision_of_its_own(store: DrivenMachine) -> None:
    """In the order of their times."""
    store.put(key='late', value=1, ttl=5)
    store.put(key='early', value=1, ttl=3)
    store.wait(5.0)
    store.expire()
    _, revisions, keys, *_ = store.machine.snapshot()['history']
    assert [*zip(revisions, keys, strict=True)][2:] == [(4, 'early'), (5, 'late')]


def test_earlier_revisions_can_be_read(store: DrivenMachine) -> None:
    """Until they are compacted."""
    store.put(key='a', value=1)
    store.put(key='b', value=1)
    store.put(key='a', value=2)
    store.delete(key='b')
    assert records(store, revision=2) == [('a', 2, 2, 1)]
    assert records(store, revision=3) == [('a', 2, 2, 1), ('b', 3, 3, 1)]
    assert records(store, revision=4) == [('a', 2, 4, 2), ('b', 3, 3, 1)]
    assert store.compact(revision=3) == {'revision': 5}
    assert records(store, revision=3) == [('a', 2, 2, 1), ('b', 3, 3, 1)]
    assert records(store, revision=2) == 'mvcc: required revision has been compacted'
    assert records(store, revision=6) == 'mvcc: required revision is a future revision'


@before_retention
def test_present_revision_can_be_read_after_a_change_that_is_too_large_for_the_history(
    store: DrivenMachine,
) -> None:
    """A client of etcd reads many keys in parts, all of them at the revision of the first part."""
    store.put(key='a', value=1)
    for part in range(100):
        store.transaction(success=[put(f'b{part}-{number}') for number in range(128)])
    store.transaction(success=[{'op': 'delete', 'key': 'b', 'end': 'c'}])
    store.expire()  # drops the history, because this deletion has more than 10,000 changes
    assert records(store, revision=103) == [('a', 2, 2, 1)]
    assert records(store, revision=102) == 'mvcc: required revision has been compacted'


@pytest.mark.more
@before_retention
def test_history_has_a_limited_length_and_size(store: DrivenMachine) -> None:
    """Otherwise a store would need more and more memory. The present data are not affected."""
    for number in range(11_001):
        store.put(key='a', value=number)
    store.expire()  # each command first drops what is too much
    snapshot = store.machine.snapshot()
    assert len(snapshot['history'][1]) == 10_000
    assert snapshot['history'][0] == 1003
    for _ in range(40):
        store.put(key='a', value='x' * 1_000_000)
    store.expire()
    assert len(store.machine.snapshot()['history'][1]) == 16
    assert store.get(key='a')['version'] == 11_042


def test_failed_transaction_changes_nothing(store: DrivenMachine) -> None:
    """Even if its last operation is not possible."""
    store.put(key='a', value=1)
    before = store.machine.snapshot()
    result = store.transaction(success=[put('b'), put('a', lease=7)])
    assert result == {'revision': 2, 'error': 'requested lease not found'}
    assert store.machine.snapshot() == before


def test_comparison_sees_the_whole_of_a_long_value(store: DrivenMachine) -> None:
    start = 'x' * 10_000
    store.transaction(success=[put('a', start + '1')])
    conditions = [{'key': 'a', 'field': 'value', 'operand': start + end} for end in '12']
    assert [store.transaction(compare=[it])['succeeded'] for it in conditions] == [True, False]


@pytest.mark.more
@before_retention
def test_keys_count_for_the_size_of_the_history(store: DrivenMachine) -> None:
    """After a deletion, only the history needs the memory of a long key."""
    for number in range(40):
        key = f'{number:02}' + 'x' * 900_000
        store.transaction(success=[put(key), {'op': 'delete', 'key': key}])
    store.expire()
    assert len(store.machine.snapshot()['history'][1]) < 40


@pytest.mark.parametrize('store', [1], indirect=True)
def test_transaction_that_writes_cannot_read_more_than_a_mebibyte_in_protocol_1(
    store: DrivenMachine,
) -> None:
    """All nodes keep the result. A transaction that only reads has no such limit."""
    for number in range(12):
        store.put(key=f'{number}', value='x' * 100_000)
    everything = read_range('0', '\0')
    before = store.machine.snapshot()
    assert store.transaction(success=[put('a'), everything])['error'] == 'request is too large'
    assert store.machine.snapshot()['records'] == before['records']
    assert len(store.read(success=[everything])['responses'][0]['records']) == 12
    previous = [put(f'{number}', has_previous=True) for number in range(12)]
    assert store.transaction(success=previous)['error'] == 'request is too large'
    store.transaction(success=[{'op': 'delete', 'key': '0', 'end': '\0'}])
    earlier = everything | {'revision': 13}
    assert store.transaction(success=[put('a'), earlier])['error'] == 'request is too large'


@pytest.mark.parametrize('store', [2, RELEASE], indirect=True)
def test_transaction_that_writes_can_read_two_mebibytes(store: DrivenMachine) -> None:
    """So it can read the largest value."""
    for number in range(10, 31):
        store.put(key=f'{number}', value='x' * 100_000)
    assert store.transaction(success=[put('a'), read_range('10', '30')])['succeeded']
    result = store.transaction(success=[put('a'), read_range('10', '31')])
    assert result['error'] == 'request is too large'


def test_base64_transaction_does_the_same_as_transaction(store: DrivenMachine) -> None:
    def request(key: str, end: str, value: str) -> dict[str, Any]:
        condition = {'key': key, 'end': end, 'field': 'value', 'operand': value}
        nested = {'op': 'transaction', 'success': [put(key, value), {**put(end), 'value': ''}]}
        delete = {'op': 'delete', 'key': key, 'end': end, 'has_previous': True}
        return {'compare': [condition], 'success': [delete], 'failure': [nested]}

    other = store.copy(KeyValueStore())
    other.protocol = min(store.protocol, ASCII_TRANSACTIONS - 1)  # which accepts all bytes
    for succeeded in (False, True):
        result = store.base64_transaction(**request('AA==', '/w==', 'AP8i'))
        assert result == other.transaction(**request('\0', '\xff', '\0\xff"'))
        assert result['succeeded'] is succeeded
        assert store.machine.snapshot() == other.machine.snapshot()


def test_base64_put_does_the_same_as_a_transaction_with_one_put(store: DrivenMachine) -> None:
    """It ends the time to live of a key, and takes a key from its lease."""
    store.put(key='a', value=1, ttl=5)
    store.transaction(success=[put('b', lease=store.grant(ttl=5)['id'])])
    other = store.copy(KeyValueStore())
    other.protocol = min(store.protocol, ASCII_TRANSACTIONS - 1)  # which accepts all bytes
    for key, encoded in ('a', 'YQ=='), ('b', 'Yg=='), ('\xff', '/w=='):
        result = other.transaction(success=[put(key, '\0\xff"')])
        assert store.base64_put(key=encoded, value='AP8i') == result['revision']
        assert store.machine.snapshot() == other.machine.snapshot()


@pytest.mark.more
def test_json_value_that_is_larger_than_a_usual_command_is_decoded(store: DrivenMachine) -> None:
    store.transaction(success=[put('a', '[' + '[],' * 500_000 + '1]')])
    assert store.get(key='a')['value'][-2:] == [[], 1]


def test_value_that_is_nested_too_deeply_is_text(store: DrivenMachine) -> None:
    """Whether Python can decode it depends on the stack, so the nodes could differ."""
    text = '[' * 200 + ']' * 200
    store.transaction(success=[put('a', text), put('b', '[[1]]')])
    assert store.get(key='a')['value'] == text
    assert store.get(key='b')['value'] == [[1]]
