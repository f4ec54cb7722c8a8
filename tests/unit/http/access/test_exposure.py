"""Which addresses need which protection. `tests.system.network.test_entrances` has all cases."""

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from consensual._net.exposure import is_loopback
from consensual.http import InsecureAddress, Receiver, Sender
from consensual.machines import KeyValueStore
from consensual.raft import Node
from consensual.testing.free_ports import free_url


def make_node() -> Node:
    url = free_url()
    return Node.from_url(url, sender=Sender(url), state_machine=KeyValueStore())


@pytest.mark.parametrize('name', ['client_token', 'operator_token'])
def test_client_token_needs_a_peer_token_even_on_loopback(name: str) -> None:
    with pytest.raises(InsecureAddress, match='could join as a node'):
        Receiver(make_node(), **{name: 'sesame'})
    Receiver(make_node(), **{name: 'sesame'}, insecure=True)


@pytest.mark.asyncio
async def test_installed_routes_without_tokens_are_closed_to_the_network(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The test lets the loopback address count as a network. Public routes stay open."""
    node = make_node()
    app = web.Application()
    Receiver(node).install(app)
    monkeypatch.setattr('consensual._net.exposure.is_loopback', lambda _: False)
    closed = 'GET /status', 'POST /snapshot', 'POST /v3/auth/status', 'GET /client', 'GET /raft'
    statuses = {}

    async with node, TestClient(TestServer(app)) as client:
        for line in (*closed, 'GET /health'):
            async with client.request(*line.split()) as response:
                statuses[line] = response.status

    assert statuses == dict.fromkeys(closed, 403) | {'GET /health': 200}


@pytest.mark.parametrize(
    ('host', 'expected'),
    [('::ffff:127.0.0.1', True), ('::ffff:192.0.2.1', False), ('[::1]', True), ('', False)],
)
def test_loopback_is_recognised_on_a_dual_stack_socket(host: str, expected: bool) -> None:
    assert is_loopback(host) is expected
