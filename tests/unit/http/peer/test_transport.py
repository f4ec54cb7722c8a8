"""Connections between nodes: access, invalid messages, and lost connections.

See docs/design.md §4, "Trust" and "Elections".
"""

import asyncio
import ssl
from threading import Thread
from types import SimpleNamespace
from typing import Any
from weakref import WeakSet

import msgspec
import pytest
from aiohttp import ClientSession
from yarl import URL

from consensual.http import Client, InsecureAddress, Receiver, Sender
from consensual.http.peer.sender import MESSAGE_LIMIT
from consensual.raft import Node, ReceiverUnavailable
from consensual.raft.errors import InvalidParameters
from consensual.testing.conformance.transport.harness import FakeNode, echo
from consensual.testing.free_ports import free_url
from tests.support.host_names import resolve_names
from tests.support.http.raw_connections import (
    FAILURE,
    HEAD,
    NODE_HEADERS,
    PART,
    REPLY,
    UPGRADE,
    RawConnection,
    connection_to,
    fake_server,
    frames_of,
)
from tests.support.waiting import until
from tests.unit.http.peers import KIND, listening, reply_of, sending_to

pytestmark = pytest.mark.asyncio
TOKEN = 'sesame'  # noqa: S105 - used only in tests
MESSAGE = msgspec.msgpack.encode({'a': 1})


# access


async def test_peer_with_the_token_can_send_messages() -> None:
    """Its sender accepts its URL as text, as `Node.from_url` does."""
    async with listening(peer_token=TOKEN) as fake_node:
        assert await reply_of(fake_node.url, own_url=str(free_url()), token=TOKEN) == {'a': 1}


@pytest.mark.parametrize('host', ['0.0.0.0', '::', '192.0.2.1', 'node.example'])  # noqa: S104
async def test_receiver_on_a_network_address_needs_tokens_or_insecure(host: str) -> None:
    """Otherwise anyone who can reach the address could control the node."""
    fake_node = FakeNode(URL('http://node.example:80'), echo)
    for tokens in ({}, {'peer_token': TOKEN}, {'client_token': TOKEN}):
        with pytest.raises(InsecureAddress, match='insecure=True'):
            Receiver(fake_node, host=host, **tokens)
    Receiver(fake_node, host=host, peer_token=TOKEN, client_token=TOKEN)
    Receiver(fake_node, host=host, insecure=True)


async def test_tls_replaces_tokens_only_if_it_requires_certificates() -> None:
    fake_node = FakeNode(URL('https://0.0.0.0:1'), echo)  # the receivers are never started
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    for mode in ssl.CERT_NONE, ssl.CERT_OPTIONAL:
        context.verify_mode = mode
        with pytest.raises(InsecureAddress):
            Receiver(fake_node, ssl=context)
    context.verify_mode = ssl.CERT_REQUIRED
    Receiver(fake_node, ssl=context)


@pytest.mark.parametrize('name', ['peer_token', 'client_token', 'operator_token'])
async def test_empty_list_of_tokens_is_refused(name: str) -> None:
    """Otherwise the node would seem to be protected, but require no token."""
    with pytest.raises(InvalidParameters, match='tokens'):
        Receiver(FakeNode(URL('http://127.0.0.1:1'), echo), **{name: []})


@pytest.mark.parametrize('token', ['', ' ', ' x', 'x\n', 'ключ', 5])
async def test_token_that_a_header_cannot_contain_is_refused(token: Any) -> None:
    with pytest.raises(InvalidParameters, match='token'):
        Sender(URL('http://localhost:1'), token=token)


async def test_token_with_the_line_end_of_a_file_is_refused_with_advice() -> None:
    for make in (Sender, lambda url, token: Client([url], token=token)):
        with pytest.raises(InvalidParameters, match=r'ends with a line end.* token\.strip\(\)'):
            make(URL('http://127.0.0.1:1'), token='sesame\r\n')  # noqa: S106


async def test_https_url_needs_a_tls_context_and_http_url_must_have_none() -> None:
    with pytest.raises(InvalidParameters, match='https'):
        Receiver(FakeNode(URL('https://localhost:1'), echo))
    with pytest.raises(InvalidParameters, match='https'):
        Receiver(FakeNode(URL('http://localhost:1'), echo), ssl=ssl.create_default_context())


async def test_sender_with_tls_does_not_send_to_an_http_url() -> None:
    """Otherwise its messages would not be encrypted."""
    async with listening() as fake_node:
        with pytest.raises(ReceiverUnavailable, match='not https'):
            await reply_of(fake_node.url, ssl=ssl.create_default_context(), token=TOKEN)
        assert fake_node.arrived == []


async def test_repr_does_not_contain_tokens() -> None:
    fake_node = FakeNode(URL('http://localhost:1'), echo)
    for item in (
        Receiver(fake_node, peer_token=TOKEN, client_token=TOKEN),
        Sender(fake_node.url, token=TOKEN),
    ):
        assert TOKEN not in repr(item)


# invalid messages


INVALID_FRAMES = {
    'a huge frame': HEAD.pack((28 << 10) + 1, 1, 1),
    'an unknown kind': HEAD.pack(0, 1, -6),
    'a part without a head': HEAD.pack(1, 0, PART) + b'x',
    'a huge message': HEAD.pack(HEAD.size, 0, PART) + HEAD.pack(MESSAGE_LIMIT + 1, 1, 1),
    'a part with too many bytes': frames_of(PART, data=HEAD.pack(0, 1, 1) + b'x'),
    'a part of parts': frames_of(PART, data=HEAD.pack(0, 1, PART)),
    'HTTP': b'GET /raft HTTP/1.1\r\n\r\n',
}


@pytest.mark.parametrize('data', INVALID_FRAMES.values(), ids=INVALID_FRAMES)
async def test_invalid_frame_closes_the_connection_with_a_reason(data: bytes) -> None:
    """No message reaches the node, and other connections still work."""
    async with listening() as fake_node:
        async with connection_to(fake_node.url / 'raft') as connection:
            connection.writer.write(data)
            assert (await connection.close_reason()).startswith('invalid data: ')
        assert fake_node.arrived == []
        assert await reply_of(fake_node.url) == {'a': 1}


@pytest.mark.parametrize(
    ('kind', 'data'),
    [(99, b'\x80'), (0, b'\x80'), (-1, b''), (1, b''), (1, b'\xc1'), (1, b'\x91' * 100_000)],
)
async def test_invalid_message_fails_its_call_and_keeps_the_connection(
    kind: int, data: bytes
) -> None:
    """Examples are an unknown kind of message, and arrays that are nested too deeply."""
    async with listening() as fake_node, connection_to(fake_node.url / 'raft') as connection:
        connection.send(kind, 3, data)
        assert (await connection.receive())[:2] == (FAILURE, 3)
        connection.send(KIND, 7, MESSAGE)
        assert await connection.receive() == (REPLY, 7, MESSAGE)


async def test_repeated_message_is_delivered_again() -> None:
    """Transports may duplicate messages, so the node must handle that (docs/design.md §2)."""
    async with listening() as fake_node:
        async with connection_to(fake_node.url / 'raft') as connection:
            for _ in range(3):
                connection.send(KIND, 7, MESSAGE)
                assert await connection.receive() == (REPLY, 7, MESSAGE)
        assert len(fake_node.arrived) == 3


async def test_request_that_is_not_from_a_node_or_has_no_upgrade_is_refused() -> None:
    """A web page cannot connect as a peer."""
    page = {**NODE_HEADERS, **UPGRADE, 'Origin': 'http://127.0.0.1:1'}
    async with listening() as fake_node, ClientSession() as session:
        for headers, status in (NODE_HEADERS, 426), ({}, 400), (page, 400):
            async with session.get(fake_node.url / 'raft', headers=headers) as response:
                assert response.status == status


async def test_invalid_reply_raises_receiver_unavailable() -> None:
    """`Sender.send` may raise no other error."""

    async def serve(connection: RawConnection) -> None:
        await connection.accept()
        connection.send(REPLY, (await connection.receive()).number, b'\xc1')
        await connection.receive()

    async with fake_server(serve) as url:
        with pytest.raises(ReceiverUnavailable, match='invalid reply'):
            await reply_of(url)


@pytest.mark.parametrize(
    'response',
    [
        b'',
        b'\x00' * 100,
        b'SSH-2.0-OpenSSH\r\n\r\n',
        b'HTTP/1.1\r\n\r\n',
        b'HTTP/1.1 ok\r\n\r\n',
        b'HTTP/1.1 502 Bad Gateway\r\n\r\n',
        b'HTTP/1.1 502 Bad Gateway\r\nContent-Length: x\r\n\r\n',
        b'HTTP/1.1 502 Bad Gateway\r\nContent-Length: -5\r\n\r\n',
        b'HTTP/1.1 502 Bad Gateway\r\nContent-Length: 9\r\n\r\n{"error',
        b'HTTP/1.1 502 Bad Gateway\r\nContent-Length: 99999999\r\n\r\n' + b'x' * 99999,
        b'HTTP/1.1 502 Bad Gateway\r\nContent-Length: 60000\r\n\r\n' + b'[' * 60_000,
        b'HTTP/1.1 101 Switching Protocols\r\n' + b'X: y\r\n' * 500 + b'\r\n',
        b'HTTP/1.1 101 Switching Protocols\r\nX: ' + b'y' * 200_000 + b'\r\n\r\n',
    ],
    ids=lambda response: str(response[:60]),
)
async def test_wrong_http_response_raises_receiver_unavailable(response: bytes) -> None:
    """The next call connects again."""
    responses = [response]

    async def serve(connection: RawConnection) -> None:
        if responses:
            await connection.receive_http()
            connection.writer.write(responses.pop())
            return
        await connection.accept()
        message = await connection.receive()
        connection.send(REPLY, message.number, message.data)
        await connection.receive()

    async with asyncio.timeout(60), fake_server(serve) as url, sending_to(url) as send:
        with pytest.raises(ReceiverUnavailable):
            await send({'a': 1})
        assert await send({'a': 1}) == {'a': 1}


# lost connections


async def connected_sender(node: Node, url: URL) -> Sender:
    """Return the sender of a peer with that URL, connected to the node."""
    sender = Sender(url)
    sender.urls = [node.url]
    # An invalid message is enough to open the connection.
    with pytest.raises(ReceiverUnavailable, match='InvalidMessage'):
        await sender.send(kind=KIND, message=5, url=node.url)
    return sender


async def test_node_is_told_only_of_the_loss_of_the_last_connection_of_a_peer() -> None:
    """A connection that a peer closes on purpose is not a reason for an election, either."""
    lost, url, other_url = list[URL](), free_url(), free_url()
    node = Node.from_url(free_url(), sender=Sender(free_url()))
    node.connection_lost = lost.append  # it would begin a pre-vote
    async with Receiver(node), node:
        first, second = await connected_sender(node, url), await connected_sender(node, url)
        await first.close()
        leaving = await connected_sender(node, free_url())
        leaving.urls = []
        # The loss of this later connection is reported, so the earlier ones were handled before it.
        await (await connected_sender(node, other_url)).close()
        await until(lambda: lost)
        assert lost == [other_url]
        await second.close()
        await leaving.close()


async def test_node_that_was_not_started_answers_its_first_message() -> None:
    node = Node.from_url(url := free_url(), sender=Sender(url))
    async with asyncio.timeout(60), Receiver(node):
        try:
            await (await connected_sender(node, free_url())).close()
        finally:
            await node.stop()


async def test_lost_connection_cancels_its_calls_at_the_receiver() -> None:
    """The limits are for one connection, so such calls could otherwise add up without limit."""
    reply = asyncio.Future[Any]()
    fake_node = FakeNode(free_url(), lambda _: reply)
    async with Receiver(SimpleNamespace(url=fake_node.url, receive=fake_node.receive)):
        async with connection_to(fake_node.url / 'raft') as connection:
            connection.send(KIND, 7, MESSAGE)
            await until(lambda: fake_node.arrived)
        await until(reply.cancelled)


async def test_connection_does_not_keep_the_tasks_of_answered_calls() -> None:
    tasks = WeakSet[Any]()

    async def answer(message: Any) -> Any:
        tasks.add(asyncio.current_task())
        return message

    async with listening(answer) as fake_node, sending_to(fake_node.url) as send:
        await send({})
        await until(lambda: not tasks)


async def test_lost_connection_fails_its_calls_immediately() -> None:
    may_reply, all_arrived = asyncio.Event(), asyncio.Barrier(10)  # 9 calls, and the test

    async def answer(_: Any) -> Any:
        await all_arrived.wait()
        await may_reply.wait()

    fake_node = FakeNode(free_url(), answer)
    async with sending_to(fake_node.url) as send:
        async with Receiver(fake_node):
            calls = [asyncio.create_task(send({})) for _ in range(9)]
            await all_arrived.wait()
        for result in await asyncio.gather(*calls, return_exceptions=True):
            assert isinstance(result, ReceiverUnavailable)
        may_reply.set()


async def test_sender_connects_after_a_time_without_free_threads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A thread is needed to resolve the name of the other node."""

    def fail(_: Thread) -> None:
        raise RuntimeError("can't start new thread")

    resolve_names(monkeypatch, lambda _: '127.0.0.1')
    async with (
        asyncio.timeout(60),
        listening(allowed_hosts=['node.example']) as fake_node,
        sending_to(fake_node.url.with_host('node.example')) as send,
    ):
        with monkeypatch.context() as patch:
            patch.setattr(Thread, 'start', fail)
            with pytest.raises(ReceiverUnavailable, match='new thread'):
                await send({})
        assert await send({}) == {}
