"""Locks and elections: who waits, and what happens when a client or a node leaves.

`test_comparison` compares the answers with those of etcd.
"""

import asyncio
import json
from typing import Any

import pytest

from consensual.etcd.responses import base64
from consensual.storage import MemoryStorage
from tests.support.etcd import requests as by_json
from tests.support.etcd.grpc_connection import GrpcClient, outcome_of
from tests.support.etcd.requests import A, B, Stores
from tests.support.etcd.served import served, served_store
from tests.support.storages import Gate
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


def key_of(lease: int) -> str:
    return base64(f'a/{lease}')


async def watch_queue(client: GrpcClient) -> Any:
    """Grant the leases 1 to 3; return a watch of the keys of the lock `a`."""
    for lease in 1, 2, 3:
        await client.ask('lease/grant', {'ID': lease, 'TTL': 600})
    keys = {'key': base64('a/'), 'range_end': base64('a0')}
    watch = await client.open('watch', {'create_request': keys})
    await watch.read()
    return watch


async def next_change(watch: Any) -> tuple[str, str]:
    (event,) = (await outcome_of(watch.read()))['events']
    return event.get('type', 'PUT'), event['kv']['key']


async def enter(client: GrpcClient, watch: Any, lease: int) -> Any:
    """Request the lock; return the call once its key is in the queue."""
    call = client.start('lock/lock', {'name': A, 'lease': lease})
    assert await next_change(watch) == ('PUT', key_of(lease))
    return call


async def test_lock_goes_to_the_clients_in_order_at_any_member() -> None:
    """It is released by its client, or by the end of its lease."""
    async with Stores('ab') as cluster, served(cluster['a']) as a, served(cluster['b']) as b:
        watch = await watch_queue(a.client)
        first = await enter(a.client, watch, 3)
        second, third = await enter(b.client, watch, 1), await enter(a.client, watch, 2)
        assert await outcome_of(first) == {'key': key_of(3)}
        assert (second.done(), third.done()) == (False, False)
        await b.client.ask('lock/unlock', {'key': key_of(3)})
        assert await outcome_of(second) == {'key': key_of(1)}
        assert not third.done()
        await a.client.ask('lease/revoke', {'ID': 1})
        assert await outcome_of(third) == {'key': key_of(2)}


@pytest.mark.parametrize('path', ['lock/lock', 'election/campaign'])
async def test_client_whose_lease_has_ended_does_not_win(path: str) -> None:
    async with served_store() as port:
        client, watch = port.client, await watch_queue(port.client)
        await (await enter(client, watch, 1))
        waiting = client.start(path, {'name': A, 'lease': 2})
        await next_change(watch)
        for lease in 2, 1:
            await client.ask('lease/revoke', {'ID': lease})
        assert await outcome_of(waiting) == ('UNKNOWN', 'mutex: session is expired')


async def test_client_that_stops_waiting_leaves_the_queue() -> None:
    """The one behind it does not get the lock while the first one has it."""
    async with served_store() as port:
        client, watch = port.client, await watch_queue(port.client)
        _, second, third = [await enter(client, watch, lease) for lease in (1, 2, 3)]
        second.cancel()
        assert await next_change(watch) == ('DELETE', key_of(2))
        assert (await client.ask('election/leader', {'name': A}))['kv']['key'] == key_of(1)
        assert not third.done()


async def test_request_that_fails_after_its_client_has_left_is_not_reported() -> None:
    """`asyncio.shield` would report the error to the event loop on Python 3.14."""
    gate = Gate()
    storage = MemoryStorage(durable_after=gate)
    async with Stores('a', storage=storage) as cluster, served(cluster['a']) as port:
        node = cluster['a']
        await node.ensure_linearizable()
        last_index = node.status.last_index
        gate.open.clear()
        unknown_lease = {'name': A, 'lease': 1}
        locking = asyncio.create_task(port.api.calls['/lock/lock'](unknown_lease))
        await until(lambda: node.status.last_index > last_index)
        locking.cancel()
        await asyncio.wait([locking])
        gate.open.set()
        await port.drain(60)
        assert cluster.unhandled == []


@pytest.mark.more
async def test_request_that_ends_does_not_delete_the_key_of_a_later_one() -> None:
    """A client asks again at another member, which keeps its place. Then the first one stops."""
    async with Stores('ab') as cluster, served(cluster['a']) as a, served(cluster['b']) as b:
        watch = await watch_queue(a.client)
        await (await enter(a.client, watch, 1))
        earlier, later = await enter(b.client, watch, 2), await enter(a.client, watch, 2)
        await b.drain(60)
        assert await outcome_of(earlier) == ('UNAVAILABLE', 'etcdserver: server stopped')
        await a.client.ask('lock/unlock', {'key': key_of(1)})
        assert await outcome_of(later) == {'key': key_of(2)}


@pytest.mark.more
async def test_node_that_shuts_down_takes_its_clients_out_of_the_queue() -> None:
    async with Stores('ab') as cluster, served(cluster['a']) as a, served(cluster['b']) as b:
        watch = await watch_queue(a.client)
        await (await enter(a.client, watch, 1))
        waiting = await enter(b.client, watch, 2)
        await b.drain(60)
        assert await outcome_of(waiting) == ('UNAVAILABLE', 'etcdserver: server stopped')
        assert await a.client.ask('kv/range', {'key': key_of(2)}) == {}


async def test_observer_gets_each_leader_and_each_of_its_values() -> None:
    """By JSON, whose streams have the same rules."""
    async with Stores('a') as cluster, by_json.served(cluster['a']) as client:

        async def ask(path: str, **body: Any) -> Any:
            status, answer = await by_json.ask(client, path, body)
            assert status == 200, answer
            return answer

        first = await ask('election/campaign', name=A, value=base64('1'))
        async with client.post('/v3/election/observe', json={'name': A}) as response:

            async def next_value() -> str:
                return str(json.loads(await response.content.readline())['result']['kv']['value'])

            assert await next_value() == base64('1')
            waiting = asyncio.create_task(ask('election/campaign', name=A, value=base64('4')))
            for value in '23':
                await ask('election/proclaim', **first, value=base64(value))
            await ask('election/resign', **first)
            assert [await next_value() for _ in '234'] == [*map(base64, '234')]
            await ask('election/resign', **await waiting)
            await ask('election/campaign', name=A, value=B)
            assert await next_value() == B
