"""The peer handshake: nodes prove that they know the token, and never send it.

See docs/design.md §4, "Trust", and `handshake` for the protocol and its names.
"""

import asyncio
from collections.abc import Callable, Mapping
from copy import deepcopy
from email.message import Message
from operator import methodcaller
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import web
from multidict import CIMultiDict
from yarl import URL

from consensual._net.upgrade import PROTOCOL, UPGRADE, Response
from consensual.http import Receiver
from consensual.http.peer.handshake import (
    CHALLENGE_HEADER,
    CHALLENGE_TIMEOUT,
    NODE_HEADER,
    NONCE_HEADER,
    PROOF_HEADER,
    HandshakeClient,
    HandshakeFailed,
    HandshakeServer,
)
from consensual.raft import ReceiverUnavailable
from consensual.testing.conformance.transport.harness import FakeNode, echo
from consensual.testing.free_ports import free_url
from tests.support.http.raw_connections import RawConnection, fake_server, tcp_connection_to
from tests.unit.http.peers import listening, reply_of, sending_to

pytestmark = pytest.mark.asyncio
TOKEN = 'correct horse'  # noqa: S105 - used only in tests
HEADERS = NODE_HEADER, NONCE_HEADER, CHALLENGE_HEADER, PROOF_HEADER


# an attacker attached the URL of a server of their own


async def test_fake_node_receives_neither_the_token_nor_messages() -> None:
    """The fake node sends a challenge, and accepts any proof.

    So the other node goes on with the handshake as far as possible.
    """
    url, requests, messages = free_url(), list[str](), list[Any]()

    async def serve(connection: RawConnection) -> None:
        requests.append(str(await connection.receive_http()))
        headers = {NODE_HEADER: str(url), NONCE_HEADER: 'x'}
        connection.send_http('HTTP/1.1 401 Unauthorized', headers)
        request = await connection.receive_http()
        requests.append(str(request))
        headers = {**UPGRADE, PROOF_HEADER: request.headers[PROOF_HEADER]}
        connection.send_http('HTTP/1.1 101 Switching Protocols', headers)
        messages.append(await connection.receive())

    async with fake_server(serve, url):
        with pytest.raises(ReceiverUnavailable, match='does not prove'):
            await reply_of(url, token=TOKEN)
    assert len(requests) == 2
    assert TOKEN not in ''.join(requests)
    assert messages == []


@pytest.mark.parametrize('is_reflected', [False, True])
async def test_fake_node_cannot_relay_the_handshake(*, is_reflected: bool) -> None:
    """A proof is valid only at the URL to which the connection was made.

    is_reflected: relay to the connecting node itself, instead of to another node.
    """
    fake_url, statuses = free_url(), list[str]()
    sender_url, node_url = free_url(), free_url()
    target = sender_url if is_reflected else node_url

    async def relay(connection: RawConnection) -> None:
        for _ in range(2):
            request = await connection.receive_http()
            del request.headers['Host']
            async with tcp_connection_to(target) as other:
                other.send_http(request.line, {'Host': target.authority, **request.headers})
                response = await other.receive_http()
            statuses.append(response.line.split()[1])
            headers = {name: response.headers[name] for name in HEADERS if name in response.headers}
            connection.send_http(response.line, headers | {NODE_HEADER: str(fake_url)})

    nodes = FakeNode(node_url, echo), FakeNode(sender_url, echo)
    async with (
        Receiver(nodes[0], peer_token=TOKEN),
        Receiver(nodes[1], peer_token=TOKEN),
        fake_server(relay, fake_url),
    ):
        with pytest.raises(ReceiverUnavailable):
            await reply_of(fake_url, own_url=sender_url, token=TOKEN)
    assert statuses == ['401', '403']  # the challenge, and the refusal of the proof


@pytest.mark.parametrize('token', [None, TOKEN])
async def test_refusal_by_a_proxy_is_not_blamed_on_the_token(token: str | None) -> None:
    async def refuse(connection: RawConnection) -> None:
        await connection.receive_http()
        connection.send_http('HTTP/1.1 401 Unauthorized', {})

    async with fake_server(refuse) as url:
        with pytest.raises(ReceiverUnavailable, match='not from a node'):
            await reply_of(url, token=token)


async def test_redirect_is_not_followed() -> None:
    """Otherwise the messages for one node would reach another one."""

    async def redirect(connection: RawConnection) -> None:
        await connection.receive_http()
        headers = {'Location': str(node.url / 'raft')}
        connection.send_http('HTTP/1.1 307 Temporary Redirect', headers)

    async with listening() as node, fake_server(redirect) as url:
        with pytest.raises(ReceiverUnavailable, match='307'):
            await reply_of(url)
    assert node.arrived == []


# an attacker records the traffic between two nodes


async def test_recorded_handshake_cannot_be_replayed() -> None:
    """The node refuses a request that it has accepted before."""
    recorded, server_port = bytearray(), free_url().port

    async def forward(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_recorded: bool
    ) -> None:
        while data := await reader.read(1 << 16):
            if is_recorded:
                recorded.extend(data)
            writer.write(data)
        writer.close()

    async def proxy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        node_reader, node_writer = await asyncio.open_connection('127.0.0.1', server_port)
        await asyncio.gather(
            forward(reader, node_writer, is_recorded=True),
            forward(node_reader, writer, is_recorded=False),
        )

    async with listening(port=server_port, peer_token=TOKEN) as node:
        async with await asyncio.start_server(proxy, '127.0.0.1', node.url.port):
            assert await reply_of(node.url, token=TOKEN) == {'a': 1}
            assert TOKEN.encode() not in recorded
        reader, writer = await asyncio.open_connection('127.0.0.1', server_port)
        accepted, end, _ = recorded[recorded.rindex(b'GET /raft') :].partition(b'\r\n\r\n')
        writer.write(accepted + end)
        assert b'HTTP/1.1 401' in await reader.readuntil(b'\r\n\r\n')
        writer.close()
    assert len(node.arrived) == 1


# `HandshakeClient` and `HandshakeServer` without a network


class Exchange:
    """A handshake in memory between a `HandshakeClient` and this `HandshakeServer`.

    before_proof: called with the headers of the request with the proof, before it is answered.
    requests: the headers of each request so far.
    """

    def __init__(self, server: HandshakeServer, before_proof: Callable[[Any], object] = id) -> None:
        self.server, self.before_proof = server, before_proof
        self.requests: list[dict[str, str]] = []

    def answer(self, headers: dict[str, str]) -> Response:
        """Return the response of the server to a request."""
        self.requests.append(headers)
        if PROOF_HEADER in headers:
            self.before_proof(headers)
        request: Any = SimpleNamespace(headers=CIMultiDict(headers))
        try:
            accepted = self.server.accept(request, URL(headers[NODE_HEADER]))
        except web.HTTPException as error:
            return response_of(error.status, error.headers)
        return response_of(101, accepted)

    async def run(self, target: str = 'http://b') -> None:
        """Connect to that URL as a node does. Raises `HandshakeFailed`."""

        async def send(headers: Mapping[str, str]) -> Response:
            return self.answer(dict(headers))

        await HandshakeClient(URL('http://a'), TOKEN).run(URL(target), send)


def response_of(status: int, headers: Mapping[str, str]) -> Response:
    """Return an HTTP response without a body."""
    message = Message()
    for name, value in headers.items():
        message[name] = value
    return Response(status, message, '')


@pytest.mark.parametrize(
    ('configured', 'attached'),
    [
        ('http://node.example', 'http://node.example:80/'),
        ('https://node.example:443/', 'https://NODE.example'),
        ('http://node.example:8000/path/', 'http://node.example:8000/path'),
        ('http://[::1]:80', 'http://[::1]'),
    ],
)
async def test_handshake_succeeds_with_an_equivalent_url(configured: str, attached: str) -> None:
    """Upper case, the default port and a slash at the end make no difference."""
    server = HandshakeServer(URL(configured), TOKEN)
    await Exchange(server).run(attached)


async def test_handshake_with_another_url_than_that_of_the_node_fails() -> None:
    """The error contains the URL that the node has."""
    exchange = Exchange(HandshakeServer(URL('http://node.example:8000'), TOKEN))
    with pytest.raises(HandshakeFailed, match=r'http://node\.example:8000'):
        await exchange.run('http://node.example:8001')
    assert len(exchange.requests) == 1


async def test_proof_is_accepted_once_in_time_and_by_the_same_process() -> None:
    """After `CHALLENGE_TIMEOUT`, or after a restart of the node, its challenge is unknown."""
    now = 0.0
    server = HandshakeServer(URL('http://b'), TOKEN, clock=lambda: now)
    exchange = Exchange(server)
    await exchange.run()
    assert exchange.answer(exchange.requests[-1]).status == 401
    now += 2 * CHALLENGE_TIMEOUT
    assert exchange.answer(exchange.requests[-1]).status == 401

    def wait(_: object) -> None:
        nonlocal now
        now += CHALLENGE_TIMEOUT

    def restart(_: object) -> None:
        exchange.server = HandshakeServer(URL('http://b'), TOKEN)

    for event in wait, restart:
        exchange.before_proof = event
        with pytest.raises(HandshakeFailed, match='401'):
            await exchange.run()


@pytest.mark.parametrize('delay', [0, CHALLENGE_TIMEOUT + 0.0001, 10 * CHALLENGE_TIMEOUT])
async def test_proof_stays_used_after_another_handshake(delay: float) -> None:
    """The time in a challenge is rounded, so it can be later than the time of its use."""
    now = 0.0006
    exchange = Exchange(HandshakeServer(URL('http://b'), TOKEN, clock=lambda: now))
    await exchange.run()
    used = exchange.requests[-1]
    now += delay
    await exchange.run()
    assert exchange.answer(used).status == 401


async def test_proof_is_not_accepted_again_by_another_copy_of_the_unused_server() -> None:
    """Each worker of a preloading server gets such a copy."""
    server = HandshakeServer(URL('http://b'), TOKEN)
    first, second = Exchange(deepcopy(server)), Exchange(deepcopy(server))
    await first.run()
    assert second.answer(first.requests[-1]).status == 401


@pytest.mark.parametrize('name', HEADERS)
async def test_request_with_one_changed_header_is_refused(name: str) -> None:
    """The proof depends on every header. `Exchange` needs a URL in that of the node."""
    values = ['http://c', *([] if name == NODE_HEADER else ['', 'x', '\udcff', 'x' * 5000])]
    changes = [methodcaller('update', {name: value}) for value in values]
    for change in changes + ([] if name == NODE_HEADER else [methodcaller('pop', name)]):
        with pytest.raises(HandshakeFailed):
            await Exchange(HandshakeServer(URL('http://b'), TOKEN), change).run()


# wrong tokens


@pytest.mark.parametrize(
    ('own', 'other'), [(TOKEN, None), (None, TOKEN), ('of clients', TOKEN), (TOKEN.title(), TOKEN)]
)
async def test_peer_with_another_token_is_refused_and_both_nodes_log_that(
    own: str | None, other: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    """The warning names the options to check, and both nodes. It is logged only once.

    The client token is not valid for peers. No text contains a token.
    """
    client_url = free_url()
    async with (
        listening(peer_token=other, client_token=other and 'of clients') as node,
        sending_to(node.url, client_url, token=own) as send,
    ):
        for _ in range(3):
            with pytest.raises(ReceiverUnavailable, match='--peer-token-file') as refused:
                await send({})
    assert node.arrived == []
    assert ('differ' in str(refused.value)) is bool(own and other)
    assert TOKEN not in str(refused.value) + caplog.text
    assert len(caplog.messages) == 2
    for line in caplog.messages:
        assert '--peer-token-file, Cluster(token=)' in line
        assert str(node.url) in line
        assert str(client_url) in line


async def test_warnings_about_refused_nodes_are_limited(caplog: pytest.LogCaptureFixture) -> None:
    """An attacker can send requests with any number of different URLs."""
    exchange = Exchange(HandshakeServer(URL('http://b'), TOKEN))
    for number in range(100):
        assert exchange.answer({NODE_HEADER: f'http://{number}.example'}).status == 401
    assert len(caplog.records) < 20


# other versions


@pytest.mark.parametrize('token', [None, TOKEN])
async def test_node_with_another_version_is_refused_with_a_text_that_names_both(
    token: str | None, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The sender raises the text of the other node, and logs it."""
    monkeypatch.setitem(UPGRADE, 'Upgrade', 'consensual/99')
    async with listening(peer_token=token) as node:
        with pytest.raises(ReceiverUnavailable) as caught:
            await reply_of(node.url, token=token)
    assert node.arrived == []
    for text in (str(caught.value), caplog.text):
        assert f'this node uses {PROTOCOL}, and the other process uses consensual/99' in text
