"""A client's concurrent reads share a query, and no caller notices the others."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from consensual import NoLeader
from consensual.machines import KeyValueStore
from tests.unit.store.keyspace.stores import put, simulate, with_client


class Counted:
    """One node, its client, and the number of keys in each query that the node has run."""

    def __init__(self) -> None:
        self.queries: list[int] = []

    def make_store(self) -> KeyValueStore:
        store = KeyValueStore()
        read = store.queries['@read']

        def count(parameters: Any) -> Any:
            self.queries.append(len(parameters['keys']))
            return read(parameters)

        store.queries['@read'] = count
        return store

    def run(self, *calls: Any) -> list[Any]:
        async def gather() -> list[Any]:
            return await asyncio.gather(*calls, return_exceptions=True)

        return self.client.call(gather()).result()


@pytest.fixture
def counted() -> Iterator[Counted]:
    counted = Counted()
    with simulate(machine=counted.make_store, heartbeat=1) as simulation:
        [counted.node] = simulation.start_cluster(1)
        counted.client = simulation.client(timeout=5)
        counted.keys = counted.client.keyspace('k/', str)
        counted.run(*(counted.keys.set(key, key.upper()) for key in 'abc'))
        yield counted


def test_concurrent_reads_share_one_query(counted):
    keys = counted.keys
    found = counted.run(keys.get('b'), keys.get_many(['x', 'a']), keys.get('b'))
    assert found == ['B', [None, 'A'], 'B']
    assert counted.queries == [4]


def test_later_reads_of_concurrent_transactions_share_a_query_too(counted):
    async def read(first, second):
        return await counted.keys.get(first) + await counted.keys.get(second)

    transact = counted.client.transact
    assert counted.run(transact(read, 'a', 'b'), transact(read, 'c', 'a')) == ['AB', 'CA']
    assert counted.queries == [2, 2]


def test_longest_keys_of_many_callers_fit_into_their_queries(counted):
    names = [f'{number:03}'.ljust(1022, '\x01') for number in range(300)]
    assert counted.run(*map(counted.keys.get, names)) == [None] * 300
    assert counted.queries == [128, 128, 44]


def test_outage_fails_each_caller_after_one_timeout_with_an_error_of_its_own(counted):
    async def read(key):
        clock = asyncio.get_running_loop().time
        began_at = clock()
        with pytest.raises(NoLeader) as caught:
            await counted.keys.get(key)
        return caught.value, round(clock() - began_at)

    counted.node.crash()
    errors, seconds = zip(*counted.run(*map(read, 'abc')), strict=True)
    assert seconds == (5, 5, 5)
    assert len(set(map(id, errors))) == 3


@with_client
async def test_values_that_fill_the_page_hide_no_key_of_another_caller(client):
    keys = client.keyspace('k/', str)
    values = {'a': 'x' * 600_000, 'b': 'y' * 600_000, 'c': 'C', 'd': 'D'}
    for key, value in values.items():
        await keys.set(key, value)
    found = await asyncio.gather(keys.get('a'), keys.get_many(['b', 'c']), keys.get('d'))
    assert found == [values['a'], [values['b'], 'C'], 'D']


@pytest.mark.parametrize('cancelled', [0, 1])
@pytest.mark.parametrize('steps', [1, 2, 3])
@with_client
async def test_cancelled_read_leaves_the_others_their_values(client, steps, cancelled):
    keys = client.keyspace('k/', int)
    await keys.set('a', 1)
    reads = [asyncio.create_task(keys.get('a')) for _ in range(3)]
    for _ in range(steps):
        await asyncio.sleep(0)
    assert reads.pop(cancelled).cancel()
    assert await asyncio.gather(*reads) == [1, 1]


@with_client
async def test_reads_of_different_revisions_share_nothing(client):
    keys = client.keyspace('k/', int)
    await keys.set('a', 1)
    has_begun = asyncio.Event()
    is_changed = asyncio.Event()

    async def read_earlier():
        await keys.get('other')
        has_begun.set()
        await is_changed.wait()
        return await keys.get('a')

    async def read_later():
        await has_begun.wait()
        await put(client, 'k/a', 2)
        is_changed.set()
        return await keys.get('a')

    assert await asyncio.gather(client.transact(read_earlier), read_later()) == [1, 2]


def test_cancelled_read_does_not_prolong_the_timeout_of_the_others():
    async def read():
        clock = asyncio.get_running_loop().time
        began_at = clock()
        keys = client.keyspace('k/', str)
        calls = asyncio.wait_for(keys.get('a'), 4), asyncio.wait_for(keys.get('b'), 20)
        errors = await asyncio.gather(*calls, return_exceptions=True)
        return list(map(type, errors)), round(clock() - began_at)

    with simulate(heartbeat=1) as simulation:
        [node] = simulation.start_cluster(1)
        client = simulation.client(timeout=5)
        node.crash()
        assert client.call(read()).result() == ([TimeoutError, NoLeader], 5)
