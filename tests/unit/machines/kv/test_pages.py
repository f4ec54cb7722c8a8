"""The pages of `range` and `records` together have each key of a prefix once."""

import pytest

from consensual.machines import parse_record
from tests.support.driven import DrivenMachine, base64, present_store

BINARY = 'b\xff'
"""A key that is not UTF-8, as a client of etcd can write it."""

VALUES = {'a': '1', 'b': '"x"', 'b1': 'x' * 30, 'b2': '\xff', 'b3': '[]', BINARY: '2', 'c': '3'}


@pytest.fixture(name='store', params=[1, 20, 1000])
def make_store(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> DrivenMachine:
    """Return a store whose pages end after that many characters."""
    monkeypatch.setattr('consensual.machines.kv.machine.RANGE_SIZE', request.param)
    store = present_store()
    puts = [{'op': 'put', 'key': base64(key), 'value': base64(VALUES[key])} for key in VALUES]
    store.base64_transaction(success=puts)
    return store


def test_pages_of_range_have_the_keys_that_are_text(store: DrivenMachine) -> None:
    pages = [store.range(prefix='b')]
    while pages[-1]['more']:
        pages.append(store.range(prefix='b', after=pages[-1]['items'][-1]['key']))
    assert [(item['key'], item['value']) for page in pages for item in page['items']] == [
        ('b', 'x'),
        ('b1', 'x' * 30),
        ('b2', {'base64': '/w=='}),
        ('b3', []),
    ]


def test_pages_of_records_have_all_keys_as_they_are_stored(store: DrivenMachine) -> None:
    pages = [store.records(prefix='b')]
    while pages[-1]['next'] is not None:
        pages.append(store.records(prefix='b', start=pages[-1]['next']))
    assert [
        (key, parse_record(text).value) for page in pages for key, text in page['records'].items()
    ] == [(key, value) for key, value in VALUES.items() if key.startswith('b')]


def test_page_has_no_negative_ttl_for_a_key_that_waits_to_be_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr('consensual.machines.kv.store.EXPIRY_LIMIT', 1)
    store = present_store()
    for key, ttl in ('a', 1), ('b', 2), ('c', 9), ('d', None):
        store.put(key=key, value=1, ttl=ttl)
    store.wait(5)
    store.expire()
    assert store.records()['ttls'] == {'b': 0, 'c': 4}


def test_page_of_records_ends_once_it_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a page of large values would be too large to send, at each attempt."""
    monkeypatch.setattr('consensual.machines.kv.machine.RANGE_SIZE', 150)
    store = present_store()
    for key in 'abcd':
        store.put(key=key, value='x' * 100)
    page = store.records()
    assert ([*page['records']], page['next']) == (['a', 'b'], 'c')
