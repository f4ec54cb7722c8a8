"""Nodes close their connections in time, even if the other end does not read or sends nothing."""

import asyncio
import gc
import socket
import warnings
from types import SimpleNamespace
from typing import Any

import pytest

from consensual._net import framing
from consensual._net.framing import Connection
from consensual._net.upgrade import open_http, serve_connection
from consensual.http import Receiver, Sender, receiver
from consensual.raft import ReceiverUnavailable
from consensual.testing.conformance.transport.harness import FakeNode
from consensual.testing.free_ports import free_url
from tests.support.heap import only_new_objects
from tests.support.http.raw_connections import (
    RawConnection,
    connection_to,
    fake_server,
    tcp_connection_to,
)
from tests.unit.http.fake_transports import FakeTransport
from tests.unit.http.peers import KIND, listening, sending_to

pytestmark = pytest.mark.asyncio
LARGE_MESSAGE = {'text': 'x' * 1_000_000}
CALLS = 60
"""The number of calls in a test. The buffers of the sockets cannot hold all of their replies."""


async def fill_socket_buffers() -> None:
    """Run the event loop long enough for queued data to fill the buffers of both sockets."""
    for _ in range(3000):
        await asyncio.sleep(0)


@pytest.fixture(autouse=True)
def _short_close_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(framing, 'CLOSE_TIMEOUT', 0.05)


async def test_receiver_stops_although_a_peer_does_not_read() -> None:
    """Megabytes of replies are queued. They are dropped after `CLOSE_TIMEOUT`."""
    all_arrived = asyncio.Event()

    async def answer(_: Any) -> Any:
        if len(fake_node.arrived) == CALLS:
            all_arrived.set()
        # Reply only now: while too many replies are unsent, the receiver reads no more messages.
        await all_arrived.wait()
        return LARGE_MESSAGE

    fake_node = FakeNode(free_url(), answer)
    serving = Receiver(fake_node)
    await serving.start()
    async with asyncio.timeout(60), connection_to(fake_node.url / 'raft') as peer:
        for number in range(CALLS):
            peer.send(KIND, number, b'\x80')
        await all_arrived.wait()
        await fill_socket_buffers()
        await serving.stop()
    assert not serving.is_running


async def test_sender_closes_although_a_node_does_not_read() -> None:
    is_connected = asyncio.Event()

    async def serve(peer: RawConnection) -> None:
        await peer.accept()
        is_connected.set()
        await asyncio.Event().wait()

    async with asyncio.timeout(60), fake_server(serve) as url:
        async with sending_to(url) as send:
            calls = [asyncio.create_task(send(LARGE_MESSAGE)) for _ in range(20)]
            await is_connected.wait()
            await fill_socket_buffers()
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert {type(error) for error in errors} == {ReceiverUnavailable}


@pytest.mark.more
@pytest.mark.parametrize('size', [10, pytest.param(50_000, marks=pytest.mark.more)])
async def test_peer_can_be_lost_while_replies_are_sent_to_it(size: int) -> None:
    """Nothing else fails."""
    errors: list[Any] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))

    async def answer(_: Any) -> Any:
        return {'text': 'x' * size}

    async with asyncio.timeout(60), listening(answer) as fake_node:
        for count in range(10):
            async with connection_to(fake_node.url / 'raft') as peer:
                for number in range(500):
                    peer.send(KIND, number, b'\x80')
                for _ in range(count):
                    await peer.receive_frame()
        async with connection_to(fake_node.url / 'raft') as peer:
            peer.send(KIND, 1, b'\x80')
            assert (await peer.receive()).number == 1
    assert errors == []


@pytest.mark.parametrize('is_removed', [False, True])
async def test_call_fails_if_its_sender_is_closed_while_connecting(*, is_removed: bool) -> None:
    """The same happens if its node is removed from the peers of the sender."""
    url, sender = free_url(), Sender(free_url())
    sender.urls = [url]
    call = asyncio.create_task(sender.send(kind=KIND, message={}, url=url))
    await asyncio.sleep(0)
    if is_removed:
        sender.urls = []
    else:
        await sender.close()
    with pytest.raises(ReceiverUnavailable, match='the sender was closed'):
        await asyncio.wait_for(call, 60)


@pytest.mark.asyncio(loop_factories=['asyncio'])
async def test_cancelled_attempt_to_connect_leaves_no_socket_open(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It is cancelled after each number of iterations of the event loop."""
    url = free_url()
    server = socket.create_server(('127.0.0.1', url.port or 0))
    with server, warnings.catch_warnings(), only_new_objects():
        warnings.simplefilter('error', ResourceWarning)
        unraisable: list[Any] = []
        monkeypatch.setattr('sys.unraisablehook', unraisable.append)
        for iterations in range(30):
            attempt = asyncio.create_task(open_http(url, None))
            for _ in range(iterations):
                await asyncio.sleep(0)
            if attempt.done():
                attempt.result().abort()
            attempt.cancel()
            await asyncio.wait([attempt])
            del attempt
        gc.collect()
    assert unraisable == []


async def test_upgrade_of_a_lost_connection_ends_immediately() -> None:
    """The event loop may have reported the loss already, and does not report it again."""
    transport = FakeTransport(asyncio.Protocol())
    transport.close()
    lost = Connection('lost', lambda *_: None, message_limit=1, silence_limit=1)
    request: Any = SimpleNamespace(transport=transport, protocol=None)
    async with asyncio.timeout(60):
        await serve_connection(request, lost, {})
    assert transport.sent == b''


@pytest.mark.parametrize('beginning', [b'', b'GET /raft HT', b'GET /raft HTTP/1.1\r\nHost: x\r\n'])
async def test_connection_without_a_complete_request_is_closed(
    beginning: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(receiver, 'IDLE_TIMEOUT', 0.05)
    async with asyncio.timeout(60), listening() as node, tcp_connection_to(node.url) as peer:
        peer.writer.write(beginning)
        await peer.reader.read()  # returns when the connection is closed
