"""Calls do no work for records and keys that do not concern them."""

import gc
from typing import Any

import pytest

from tests.support.work import count_calls
from tests.unit.store.keyspace.stores import Account, with_client


@with_client
async def test_type_costs_a_get_outside_a_transaction_no_call_for_each_record(client):
    ledgers = client.keyspace('ledgers/', dict[str, list[int]])
    await ledgers.set('a', {str(number): [number] for number in range(2000)})
    with count_calls() as untyped:
        expected = await client.keyspace('ledgers/').get('a')
    with count_calls() as typed:
        assert await ledgers.get('a') == expected
    assert typed[0] - untyped[0] < 2000


@with_client
async def test_reading_a_prefix_makes_no_call_for_each_key_that_was_read_before(client):
    accounts = client.keyspace('accounts/', Account)

    async def fill():
        for number in range(2000):
            await accounts.set(f'a{number}', Account())

    async def read():
        await accounts.items('a')
        with count_calls() as calls:
            assert await accounts.items('b') == []
        return calls[0]

    await client.transact(fill)
    assert await client.transact(read) < 2000


async def release_unknown_fields(client):
    """Drop the records of earlier tests, which slow down `set`. A large read sweeps them."""
    gc.collect()
    await client.keyspace('').set('large', {'unknown': 'x' * 600_000})
    await client.keyspace('', Account).get('large')


@pytest.mark.parametrize(
    ('type_', 'record'),
    [
        (Account, Account()),
        (Any, {'name': 'a'}),
        (Any, {'name': 'a', 'tags': ['b'], 'owner': {'id': 1}}),
        (list[int], [1, 2]),
    ],
)
@with_client
async def test_set_makes_no_call_for_each_record_of_a_list(client, type_, record):
    ledgers = client.keyspace('ledgers/', list[type_])
    await release_unknown_fields(client)

    async def write():
        with count_calls() as calls:
            await ledgers.set('a', [record] * 2000)
        return calls[0]

    assert await client.transact(write) < 2000
