"""Draining before a shutdown: calls in progress are finished, new ones are refused.

See `Receiver.drain`.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestClient, TestServer

from consensual.http import Client, Receiver, Sender
from consensual.http.client.protocol import OpenSession, Result, Status
from consensual.http.draining import RequestsInFlight
from consensual.raft import Node
from consensual.testing.free_ports import free_url
from tests.support.http.serving import answer_of
from tests.unit.http.wires import execute, open_session, query, wire_to

pytestmark = pytest.mark.asyncio


async def test_draining_finishes_rest_requests_in_progress_and_refuses_new_ones() -> None:
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def work(_: web.Request) -> web.Response:
        has_begun.set()
        await may_end.wait()
        return web.json_response({'error': None, 'result': 'done'})

    async def ready(_: web.Request) -> web.Response:
        return web.json_response({'error': None, 'result': 'ready'})

    app, requests = web.Application(), RequestsInFlight()
    requests.install(app)
    app.add_routes([web.post('/work', work), web.get('/ready', ready), web.get('/status', ready)])
    async with TestClient(TestServer(app)) as client:
        first = asyncio.create_task(client.post('/work'))
        await has_begun.wait()
        assert (await client.get('/ready')).status == 200
        await requests.drain(0.01)  # it ends after its timeout
        assert not first.done()
        draining = asyncio.create_task(requests.drain(60))
        assert (await client.get('/ready')).status == 503
        refused = await client.post('/work')
        assert (await answer_of(refused)).status == 503
        assert refused.headers['Connection'] == 'close'
        # Patroni tries another node only if the error has the code 14; else it stops its database.
        for path in '/v3/lease/keepalive', '/v3beta/kv/txn':
            refused = await client.post(path)
            assert (refused.status, (await refused.json())['code']) == (503, 14)
        assert (await client.get('/status')).status == 200
        assert not draining.done()
        may_end.set()
        assert (await answer_of(await first)).result == 'done'
        await draining


class SlowMachine:
    """State machine whose command `work` does not end until the test allows it."""

    def __init__(self) -> None:
        self.has_begun, self.may_end = asyncio.Event(), asyncio.Event()
        self.processors = {'work': self.work}
        self.queries = {'look': lambda _: 'seen'}

    async def work(self, _: Any) -> str:
        self.has_begun.set()
        await self.may_end.wait()
        return 'done'

    def reset(self) -> None:
        """Do nothing: there is no state."""


@asynccontextmanager
async def cluster_of_one(machine: SlowMachine) -> AsyncIterator[tuple[Receiver, Node]]:
    """Run a cluster of one node; yield its receiver and the node."""
    url = free_url()
    node = Node.from_url(url, sender=Sender(url), state_machine=machine)
    async with asyncio.timeout(60), Receiver(node) as receiver, node:
        assert await node.solo() is None
        try:
            yield receiver, node
        finally:
            machine.may_end.set()  # the stop of a node waits for its processors


@pytest.mark.more
async def test_draining_disconnects_a_client_after_its_last_call() -> None:
    """Idle clients are disconnected immediately.

    New calls get the error `NodeStopped`, so that clients send them to another node.
    """
    machine = SlowMachine()
    async with (
        cluster_of_one(machine) as (receiver, node),
        wire_to(node) as wire,
        wire_to(node) as idle,
    ):
        session = await open_session(wire)
        wire.send(execute(session, number=2, sequence=0, action='work'))
        await machine.has_begun.wait()
        draining = asyncio.create_task(receiver.drain(60))
        assert await idle.connection.close_reason() == 'the node is shutting down'
        refused = await wire.ask(
            execute(session, number=3, sequence=1, action='work'),
            query('look', number=4),
            OpenSession(number=5, timeout=5.0),
        )
        assert [answer.kind for answer in refused] == ['NodeStopped'] * 3
        (status,) = await wire.ask(Status(6))
        assert isinstance(status, Result)
        async with ClientSession() as other, other.get(node.url / 'client') as response:
            assert response.status == 503
        assert not draining.done()
        machine.may_end.set()
        assert await wire.answers(1) == [Result(2, '"done"')]
        assert await wire.connection.close_reason() == 'the node is shutting down'
        await draining


@pytest.mark.more
async def test_draining_of_client_connections_ends_after_its_timeout() -> None:
    machine = SlowMachine()
    async with cluster_of_one(machine) as (receiver, node), wire_to(node) as wire:
        session = await open_session(wire)
        wire.send(execute(session, number=2, sequence=0, action='work'))
        await machine.has_begun.wait()
        await receiver.drain(0.01)
        machine.may_end.set()
        assert await wire.answers(1) == [Result(2, '"done"')], 'the connection was closed'


@pytest.mark.more
async def test_drained_receiver_can_be_started_again() -> None:
    machine = SlowMachine()
    machine.may_end.set()
    async with cluster_of_one(machine) as (receiver, node):
        await receiver.drain(60)
        await receiver.stop()
        await receiver.start()
        async with Client([node.url]) as client, ClientSession() as operator:
            assert await client.execute('work') == 'done'
            assert (await operator.post(node.url / 'work', json=None)).status == 200
