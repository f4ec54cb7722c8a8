"""The example of a route in FastAPI passes the suite, and refuses what is not from a peer."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from runpy import run_path
from typing import Any

import pytest
import pytest_asyncio
import uvicorn
from aiohttp import ClientSession
from fastapi import FastAPI
from yarl import URL

from consensual.raft import Endpoint
from consensual.testing.conformance import TransportConformance
from consensual.testing.conformance.transport.harness import KIND, FakeNode, echo
from consensual.testing.free_ports import free_url
from tests.support.pages import ROOT
from tests.support.servers import stop_accepting
from tests.support.waiting import until

EXAMPLE = run_path(str(ROOT / 'examples' / 'fastapi_cluster.py'))
SECRET = 'melon'  # noqa: S105 - of this test
MESSAGE = json.dumps([KIND, {}]).encode()


class Server(uvicorn.Server):
    def capture_signals(self) -> Any:
        return nullcontext()  # they belong to pytest


@asynccontextmanager
async def application(url: URL) -> AsyncIterator[FastAPI]:
    app = FastAPI()
    app.include_router(EXAMPLE['router'])
    config = uvicorn.Config(app, log_config=None, ws='none', timeout_graceful_shutdown=1)
    server = Server(config)
    with socket.create_server(('127.0.0.1', url.port)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        serving = asyncio.create_task(server.serve([listener]))
        await until(lambda: server.started)
        try:
            yield app
        finally:
            await stop_accepting([listener])
            server.should_exit = True
            await serving


class TestRouteTransport(TransportConformance):
    @pytest_asyncio.fixture(autouse=True)
    async def provide_applications(self) -> AsyncIterator[None]:
        self.applications: dict[URL, FastAPI] = {}
        async with AsyncExitStack() as self.stack:
            yield

    def make_sender(self, _url: URL) -> Any:
        return EXAMPLE['RouteSender'](SECRET)

    async def make_receiver(self, endpoint: Endpoint) -> Any:
        url = endpoint.url
        if url not in self.applications:
            self.applications[url] = await self.stack.enter_async_context(application(url))
        return EXAMPLE['RouteReceiver'](self.applications[url], SECRET, endpoint)

    async def release(self, sender: Any) -> None:
        await sender.aclose()


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ('secret', 'body', 'size', 'status'),
    [
        (SECRET, MESSAGE, EXAMPLE['BODY_LIMIT'], 200),
        (SECRET, MESSAGE, EXAMPLE['BODY_LIMIT'] + 1, 413),
        (None, MESSAGE, 0, 403),
        ('mélon', MESSAGE, 0, 403),
        (SECRET, b'7', 0, 400),
        (SECRET, b'[999, {}]', 0, 400),
    ],
)
async def test_only_a_valid_request_reaches_the_node(
    secret: str | None, body: bytes, size: int, status: int
) -> None:
    async def without_length() -> AsyncIterator[bytes]:
        yield body.ljust(size)

    node = FakeNode(free_url(), echo)
    headers = {} if secret is None else {'Authorization': f'Bearer {secret}'}
    async with application(node.url) as app, ClientSession(headers=headers) as session:
        EXAMPLE['RouteReceiver'](app, SECRET, node).start()
        async with session.post(node.url / 'raft', data=without_length()) as response:
            assert (response.status, bool(node.arrived)) == (status, status == 200)
