"""The suite for transports gives the same verdicts if sockets behave as on macOS.

Each fixture imitates one rule on Linux, and names the function of Apple's kernel that has it.
"""

import asyncio
import errno
import select
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from yarl import URL

from consensual.raft import MessageKind
from consensual.raft.interfaces import Endpoint
from consensual.testing.conformance import TransportConformance
from tests.integration.conformance import broken_transports, socket_transports

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform != 'linux', reason='it imitates macOS on Linux'),
]


@pytest.fixture
def few_descriptors() -> Iterator[None]:
    """Let a test open 256 files, as many as macOS allows a process by default."""
    import resource  # noqa: PLC0415 - missing on Windows

    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    already_open = len([*Path('/dev/fd').iterdir()])
    resource.setrlimit(resource.RLIMIT_NOFILE, (256 + already_open, limits[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.fixture
def no_options_after_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """Refuse an option once both directions of a connection have ended (`sosetoptlock`)."""
    set_option, ended = socket.socket.setsockopt, select.POLLHUP | select.POLLRDHUP

    def set_unless_ended(opened: socket.socket, *arguments: Any) -> None:
        poll = select.poll()
        poll.register(opened, ended)
        if any(events & ended == ended for _, events in poll.poll(0)):
            raise OSError(errno.EINVAL, 'Invalid argument')
        set_option(opened, *arguments)

    monkeypatch.setattr(socket.socket, 'setsockopt', set_unless_ended)


@pytest.fixture
def no_empty_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    """Take a backlog of 0 for the maximum (`solisten`). Linux queues one more than it is told."""
    listen = socket.socket.listen
    monkeypatch.setattr(socket.socket, 'listen', lambda it, n=0: listen(it, (n or 128) - 1))


class NeedsTwoSocketsPerCall(broken_transports.CorrectSender):
    """Needs as many descriptors as a transport that opens a connection for each message."""

    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        near, far = socket.socketpair()
        with near, far:
            await asyncio.sleep(0)  # all concurrent calls begin before the first one ends
            return await super().carry(kind, message, url)


class InMemory(TransportConformance):
    def __init__(self) -> None:
        self.nodes: dict[str, Any] = {}

    def url(self, name: str) -> URL:
        return URL(f'memory://{name}')

    def make_sender(self, url: URL) -> Any:
        return broken_transports.posting(NeedsTwoSocketsPerCall)([url], self.nodes)

    def make_receiver(self, endpoint: Endpoint) -> Any:
        return broken_transports.CorrectReceiver(endpoint, self.nodes)


class ChecksThePortFirst(socket_transports.SocketSender):
    """A correct sender. One of its connections has ended in both directions before it sends."""

    async def connect(self, url: URL) -> socket_transports.Connection:
        reader, writer = await asyncio.open_connection(url.host, url.port)
        try:
            writer.write_eof()
            await reader.read()
        finally:
            writer.close()
        return await super().connect(url)


class OverTcp(TransportConformance):
    def __init__(self, sender: type[socket_transports.SocketSender]) -> None:
        self.sender = sender

    def make_sender(self, url: URL) -> Any:  # noqa: ARG002
        return self.sender()

    def make_receiver(self, endpoint: Endpoint) -> Any:
        return socket_transports.SocketReceiver(endpoint)

    async def release(self, sender: Any) -> None:
        await sender.close()


@pytest.mark.usefixtures('few_descriptors')
@pytest.mark.parametrize(
    'rule', ['each_of_many_concurrent_sends_gets_its_own_reply', 'posted_message_gets_its_reply']
)
async def test_concurrent_calls_fit_into_the_limit_on_descriptors(rule: str) -> None:
    await getattr(InMemory(), f'test_{rule}')()


@pytest.mark.usefixtures('no_options_after_the_end')
async def test_reset_passes_over_connections_that_have_ended() -> None:
    await OverTcp(ChecksThePortFirst).test_connection_that_was_reset_is_replaced()


@pytest.mark.usefixtures('no_empty_backlog')
async def test_sender_that_an_unreachable_host_blocks_is_found() -> None:
    suite = OverTcp(socket_transports.ConnectsToOnePeerAtATime)
    suite.patience = 1.5
    with pytest.raises(AssertionError, match='another host is unreachable'):
        await suite.test_unreachable_host_does_not_delay_messages_to_others()
