"""Requests that need no token take no place of a client, and little memory.

A supervisor asks for `/health`, and a client of etcd for `/version` before it has a token.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest
from aiohttp import ClientSession
from yarl import URL

from consensual._net import listener
from consensual.etcd.api import LOGIN_LIMIT
from consensual.http import Receiver
from consensual.machines import KeyValueStore
from consensual.raft import Node, communication
from consensual.testing.free_ports import free_url
from tests.support.http.raw_connections import RawConnection, tcp_connection_to

pytestmark = pytest.mark.asyncio

TOKEN = 'sesame'  # noqa: S105 - only for these tests
AUTHORISED = {'Authorization': f'Bearer {TOKEN}'}
CLIENT_LIMIT = 16
"""Number of clients that a node accepts here."""


@asynccontextmanager
async def served_node(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[URL]:
    """Serve a node that has a token and accepts `CLIENT_LIMIT` clients; yield its URL."""
    monkeypatch.setattr(listener, 'count_descriptors', lambda: 2 * CLIENT_LIMIT)
    monkeypatch.setattr(listener, 'UNAUTHORISED_SHARE', 2.0)  # so that none of them is closed
    url = free_url()
    sender = communication.Sender([url], {})
    node = Node.from_url(url, sender=sender, state_machine=KeyValueStore())
    async with asyncio.timeout(60), Receiver(node, client_token=TOKEN, peer_token=TOKEN), node:
        yield url


async def send(connection: RawConnection, line: str, **headers: Any) -> str:
    """Send a request without a body; return the status of the response."""
    connection.send_http(f'{line} HTTP/1.1', {'Host': 'localhost', **headers})
    return (await connection.receive_http()).line.split()[1]


async def test_public_request_is_answered_although_all_places_of_clients_are_taken(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A supervisor would otherwise restart a healthy node."""
    async with served_node(monkeypatch) as url, AsyncExitStack() as connections:
        for line, headers, status in (
            *[('GET /status', AUTHORISED, '200')] * CLIENT_LIMIT,
            ('GET /status', AUTHORISED, '503'),
            *((f'GET /{path}', {}, '200') for path in ('health', '', 'page/main.js', 'version')),
            ('POST /v3/auth/authenticate', {}, '400'),  # without a password
        ):
            connection = await connections.enter_async_context(tcp_connection_to(url))
            assert await send(connection, line, **headers) == status, line


@pytest.mark.parametrize('line', ['GET /health', 'GET /version', 'GET /page/main.js'])
async def test_connections_with_public_requests_take_no_place_of_a_client(
    monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    async with served_node(monkeypatch) as url, AsyncExitStack() as connections:
        for _ in range(CLIENT_LIMIT):
            other = await connections.enter_async_context(tcp_connection_to(url))
            assert await send(other, line) == '200'
        async with ClientSession(headers=AUTHORISED) as session, session.get(url / 'status') as got:
            assert got.status == 200


async def test_slow_logins_take_no_place_of_a_client(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each of these connections has sent the beginning of a body."""
    head = (
        f'POST /v3/auth/authenticate HTTP/1.1\r\nHost: localhost\r\nContent-Length: {LOGIN_LIMIT}'
    )
    async with served_node(monkeypatch) as url, AsyncExitStack() as connections:
        for _ in range(CLIENT_LIMIT):
            other = await connections.enter_async_context(tcp_connection_to(url))
            other.writer.write(f'{head}\r\n\r\n{{'.encode())
        async with ClientSession(headers=AUTHORISED) as session:
            for _ in range(3):  # the node has begun to handle the logins
                async with session.get(url / 'status') as response:
                    assert response.status == 200


async def test_login_with_a_large_body_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The longest possible token still fits into a login. Anybody can send one."""
    async with served_node(monkeypatch) as url, ClientSession() as session:
        for size, text in [(8000, 'authentication failed'), (LOGIN_LIMIT, 'request is too large')]:
            login = {'name': 'root', 'password': 'x' * size}
            async with session.post(url / 'v3/auth/authenticate', json=login) as response:
                assert response.status == 400
                assert text in await response.text()
