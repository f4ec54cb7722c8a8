"""`KeyValueStore`: the alarms that restrict it, and the hash by which operators compare it."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from consensual.machines import KeyValueStore, QuotaExceeded
from consensual.machines.kv.alarms import ALARM_LIMIT, SET_ALARM, MarkedCorrupt
from consensual.machines.kv.machine import HASH_STEP
from consensual.machines.kv.quota import SET_QUOTA
from consensual.machines.kv.transactions import COMPACTED, FUTURE
from consensual.raft.errors import InvalidParameters
from tests.support.driven import DrivenMachine, present_store

Call = Callable[[DrivenMachine], Any]

ADDING: dict[str, Call] = {
    'put': lambda store: store.put(key='a', value=2),
    'base64_put': lambda store: store.base64_put(key='YQ==', value='Mg=='),
    'cas': lambda store: store.cas(key='a', value=2, expected=1),
    'transaction': lambda store: store.transaction(failure=[{'op': 'put', 'key': 'a'}]),
    'grant': lambda store: store.grant(ttl=5),
}
OTHERS: dict[str, Call] = {
    'get': lambda store: store.get(key='a'),
    'range': lambda store: store.range(prefix=''),
    'records': lambda store: store.records(),
    'read': lambda store: store.read(success=[{'op': 'range', 'key': 'a'}]),
    'delete': lambda store: store.delete(key='a'),
    'deleting_transaction': lambda store: store.transaction(success=[{'op': 'delete', 'key': 'a'}]),
    'nested_deletion': lambda store: store.transaction(
        success=[{'op': 'transaction', 'success': [{'op': 'delete', 'key': 'a'}]}]
    ),
    'compact': lambda store: store.compact(revision=2),
    'revoke': lambda store: store.revoke(id=7),
}


def set_alarm(store: DrivenMachine, member: int, alarm: str, *, is_active: bool = True) -> Any:
    parameters = {'member': member, 'alarm': alarm, 'is_active': is_active}
    return store.apply(SET_ALARM, parameters)['alarms']


@pytest.mark.parametrize('name', ADDING | OTHERS)
@pytest.mark.parametrize('alarm', ['NOSPACE', 'CORRUPT'])
def test_alarm_refuses_requests_until_it_is_disarmed(alarm: str, name: str) -> None:
    """NOSPACE refuses those that add data, and CORRUPT all. A lease can always be renewed."""
    store, call = present_store(), (ADDING | OTHERS)[name]
    store.put(key='a', value=1)
    store.grant(ttl=5, id=7)
    set_alarm(store, 2**64 - 1, alarm)
    store = store.copy(KeyValueStore())
    assert store.keep_alive(id=7)['ttl'] == 5
    if alarm == 'CORRUPT' or name in ADDING:
        before = store.machine.snapshot()
        with pytest.raises(MarkedCorrupt if alarm == 'CORRUPT' else QuotaExceeded, match='disarm'):
            call(store)
        assert store.machine.snapshot() == before
        set_alarm(store, 2**64 - 1, alarm, is_active=False)
    call(store)


def test_each_member_has_alarms_of_its_own() -> None:
    store = present_store()
    first, second = ({'member': member, 'alarm': 'NOSPACE'} for member in (0, 1))
    assert [set_alarm(store, it, 'NOSPACE') for it in (0, 1, 0)] == [[first], [second], [first]]
    assert store.alarms()['alarms'] == [first, second]
    assert [set_alarm(store, 0, 'NOSPACE', is_active=False) for _ in range(2)] == [[first], []]
    assert store.alarms()['alarms'] == [second]


def test_number_of_alarms_is_limited() -> None:
    store = present_store()
    for member in range(ALARM_LIMIT):
        set_alarm(store, member, 'NOSPACE')
    with pytest.raises(InvalidParameters, match='disarm'):
        set_alarm(store, ALARM_LIMIT, 'NOSPACE')


def test_alarm_of_a_full_store_can_be_disarmed_for_any_member() -> None:
    store = present_store()
    store.apply(SET_QUOTA, {'limit': 1000, 'is_automatic': False})
    store.put(key='a', value='x' * 700)
    with pytest.raises(QuotaExceeded):
        store.put(key='b', value=1)
    assert store.alarms()['alarms'] == [{'member': None, 'alarm': 'NOSPACE'}]
    assert set_alarm(store, 5, 'NOSPACE', is_active=False) == [{'member': 5, 'alarm': 'NOSPACE'}]
    assert store.alarms()['alarms'] == []


@pytest.mark.asyncio
async def test_hash_of_a_revision_is_the_same_on_all_replicas_while_commands_go_on() -> None:
    store, count = present_store(), 10 * HASH_STEP
    store.transaction(success=[{'op': 'put', 'key': f'{it:04}'} for it in range(count)])
    expected = await store.copy(KeyValueStore()).hash()
    hashing, turns = asyncio.create_task(store.hash(revision=expected['revision'])), 0
    while not hashing.done():
        turns += 1
        for number in turns, count - turns:  # before and after the keys that it has reached
            store.delete(key=f'{number:04}')
            store.put(key=f'{number:04}+', value=1)
        await asyncio.sleep(0)
    assert hashing.result()['hash'] == expected['hash']
    assert turns >= 10


@pytest.mark.asyncio
async def test_hash_changes_with_each_change_of_a_record() -> None:
    store, hashes = present_store(), list[int]()
    for key, value in ('a', 1), ('a', 2), ('a', 1), ('é', 1):
        store.put(key=key, value=value)
        hashes.append((await store.hash())['hash'])
    assert len({*hashes}) == 4


@pytest.mark.asyncio
async def test_empty_store_has_a_hash() -> None:
    assert (await KeyValueStore().queries['hash']({}))['hash'] == 1


@pytest.mark.asyncio
async def test_hash_needs_a_revision_that_is_available() -> None:
    store = present_store()
    revision = [store.put(key='a', value=it) for it in range(3)][-1]['version']
    store.compact(revision=revision)
    results = [await store.hash(revision=revision + it) for it in (-1, 0, 1)]
    assert [result.get('error') for result in results] == [COMPACTED, None, FUTURE]
