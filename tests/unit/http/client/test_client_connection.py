"""`ClientConnection`: requests that are made together share a message; nodes that refuse it."""

import pytest
from yarl import URL

from consensual._net.upgrade import PROTOCOL, UPGRADE
from consensual.http.client.connection import ClientConnection, Unreachable
from consensual.http.client.protocol import (
    LARGE_TEXT,
    MESSAGE_LENGTH,
    Answers,
    Status,
    decode_requests,
    encode,
)
from tests.support.http.client_clusters import ServedCluster
from tests.support.http.raw_connections import RawConnection, fake_server
from tests.unit.http.wires import query

pytestmark = pytest.mark.asyncio


async def connected_to(url: URL) -> ClientConnection:
    connection = ClientConnection(url, on_response=lambda _: None, on_update=lambda: None)
    await connection.open(None, headers={})
    return connection


async def test_requests_that_are_made_together_share_a_message() -> None:
    """A large request gets a message of its own, so that it does not delay the others."""
    received: list[list[int]] = []

    async def serve(peer: RawConnection) -> None:
        await peer.accept()
        await peer.receive()
        peer.send(0, data=encode(Answers('', 'cluster', [], 2, False)))
        for _ in range(2):
            requests = decode_requests((await peer.receive()).data)
            received.append([request.number for request in requests])

    async with fake_server(serve) as url:
        connection = await connected_to(url)
        text = 'x' * 20 * LARGE_TEXT
        connection.put(query('large', text, number=1), len(text))
        for number in range(2, 9):
            connection.put(Status(number), 0)
        await connection.disconnect()  # the fake node closes the connection after two messages
        assert received == [[*range(2, 9), 0], [1]]


async def test_node_refuses_a_client_with_another_version(monkeypatch: pytest.MonkeyPatch) -> None:
    """The error names both versions."""
    monkeypatch.setitem(UPGRADE, 'Upgrade', 'consensual/99')
    async with ServedCluster(1) as cluster:
        with pytest.raises(Unreachable, match=f'uses {PROTOCOL}, and the other .* consensual/99'):
            await connected_to(cluster.members[0].url)


async def test_full_message_is_sent_before_further_requests_are_made() -> None:
    """So the node works on it meanwhile."""
    received: list[int] = []

    async def serve(peer: RawConnection) -> None:
        await peer.accept()
        await peer.receive()
        peer.send(0, data=encode(Answers('', 'cluster', [], 2, False)))
        while sum(received) < 2 * MESSAGE_LENGTH + 3:
            received.append(len(decode_requests((await peer.receive()).data)))

    async with fake_server(serve) as url:
        connection = await connected_to(url)
        for number in range(1, 2 * MESSAGE_LENGTH + 3):
            connection.put(Status(number), 0)
        await connection.disconnect()
    assert received == [MESSAGE_LENGTH, MESSAGE_LENGTH, 3]


@pytest.mark.parametrize('line', ['HTTP/1.1 307 Temporary Redirect', 'HTTP/1.1 200 OK', 'nonsense'])
async def test_wrong_http_response_makes_a_node_unreachable(line: str) -> None:
    """Redirects are not followed."""

    async def serve(peer: RawConnection) -> None:
        await peer.receive_http()
        peer.send_http(line, {'Location': 'http://elsewhere'})

    async with fake_server(serve) as url:
        with pytest.raises(Unreachable):
            await connected_to(url)


async def test_credentials_in_the_url_of_a_node_are_sent() -> None:
    """A proxy in front of the node may need them."""
    received: list[str | None] = []

    async def serve(peer: RawConnection) -> None:
        received.append((await peer.receive_http()).headers['Authorization'])

    async with fake_server(serve) as url:
        with pytest.raises(Unreachable):
            await connected_to(url.with_user('user').with_password('pass'))
    assert received == ['Basic dXNlcjpwYXNz']
