"""`GET /readyz` tells a load balancer whether a node is ready, without a token or a reason."""

import asyncio

import pytest
from aiohttp import ClientSession, web

from consensual.http import Receiver, Sender
from consensual.machines import KeyValueStore
from consensual.raft import Node
from consensual.testing.free_ports import free_url
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

TOKEN = 'swordfish'  # noqa: S105


def make_node(**options) -> Node:
    url = free_url()
    return Node.from_url(url, sender=Sender(url), **options)


async def ask(node: Node, path: str = 'readyz', method: str = 'GET') -> tuple[int, str]:
    async with ClientSession() as session, session.request(method, node.url / path) as response:
        return response.status, await response.text()


async def test_readiness_needs_no_token_and_gives_no_reason() -> None:
    node = make_node(processors={})
    async with Receiver(node, client_token=TOKEN, peer_token=TOKEN), node:
        status, text = await ask(node)
        assert (status, 'cluster' in text) == (503, False)
        await node.operations.solo()
        assert (await ask(node))[0] == (await ask(node, method='HEAD'))[0] == 200
        assert (await ask(node, 'ready'))[0] == 401


@pytest.mark.parametrize('is_store', [False, True])
async def test_stuck_node_is_not_ready_although_it_can_read(is_store, monkeypatch) -> None:
    node = make_node(state_machine=KeyValueStore()) if is_store else make_node(processors={})

    async def is_ready() -> bool:
        return (await ask(node))[0] == 200

    async with Receiver(node), node:
        await node.operations.solo()
        await until(is_ready)
        monkeypatch.setattr(type(node.client_sessions), 'is_stuck', True)
        assert (await ask(node))[0] == 503


async def test_node_is_not_ready_while_it_drains_but_after_the_next_start() -> None:
    may_finish = asyncio.Event()
    running = []

    async def readyz(_) -> None:  # a command may have that name, too
        running.append(True)
        await may_finish.wait()

    node = make_node(processors={'readyz': readyz})
    receiver = Receiver(node)
    async with node:
        await node.operations.solo()
        async with receiver:
            call = asyncio.create_task(ask(node, method='POST'))
            await until(lambda: running)
            draining = asyncio.create_task(receiver.drain(60))
            assert (await ask(node))[0] == 503
            may_finish.set()
            assert (await call)[0] == 200
            await draining
        async with receiver:
            assert (await ask(node))[0] == 200


@pytest.mark.parametrize('path', ['/readyz', '/{anything}', '/{tail:.*}'])
async def test_route_of_the_application_comes_first(path: str) -> None:
    async def own(_: web.Request) -> web.Response:
        return web.Response(status=503, text='the database is down')

    class OwnReceiver(Receiver):
        def install(self, app: web.Application) -> None:
            super().install(app)
            app.router.add_get(path, own)

    node = make_node(processors={})
    async with OwnReceiver(node), node:
        await node.operations.solo()
        assert await ask(node) == (503, 'the database is down')


async def test_key_value_node_keeps_the_checks_of_etcd() -> None:
    node = make_node(state_machine=KeyValueStore())
    async with Receiver(node, client_token=TOKEN, peer_token=TOKEN), node:
        await node.operations.solo()

        async def is_ready() -> bool:
            return await ask(node) == (200, 'ok\n')

        await until(is_ready)
