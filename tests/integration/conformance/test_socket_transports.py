"""The suite for transports finds typical mistakes in transports over TCP."""

import asyncio
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from yarl import URL

from consensual.raft.interfaces import Endpoint
from consensual.testing.conformance import TransportConformance
from consensual.testing.free_ports import free_url
from tests.integration.conformance import socket_transports as transports


class TestSocketTransport(TransportConformance):
    """A correct transport, with one connection to each peer."""

    sender: Callable[[], Any] = transports.SocketSender
    receiver: Callable[[Endpoint], Any] = transports.SocketReceiver

    def make_sender(self, url: URL) -> Any:  # noqa: ARG002
        return self.sender()

    def make_receiver(self, endpoint: Endpoint) -> Any:
        return self.receiver(endpoint)

    async def release(self, sender: Any) -> None:
        await sender.close()


@pytest.mark.more  # most of them wait for a timeout
@pytest.mark.asyncio
@pytest.mark.parametrize(('broken', 'rule', 'message'), transports.MISTAKES)
async def test_suite_names_the_mistake(broken: Any, rule: str, message: str) -> None:
    suite = TestSocketTransport()
    suite.patience = 1.5
    if issubclass(broken, transports.Connection):
        suite.sender = partial(transports.SocketSender, broken)
    elif issubclass(broken, transports.SocketSender):
        suite.sender = broken
    else:
        suite.receiver = broken
    with pytest.raises(AssertionError, match=message):
        await getattr(suite, f'test_{rule}')()


@pytest.mark.skipif(sys.platform == 'win32', reason='remove_reader is needed')
@pytest.mark.asyncio
@pytest.mark.parametrize('steps', range(8))
async def test_stop_closes_a_connection_at_every_step_of_accepting_it(steps: int) -> None:
    """A leaked socket would fail whichever test is running when it is garbage collected."""
    url = free_url()
    receiver = transports.SocketReceiver(SimpleNamespace(url=url))
    await receiver.start()
    with socket.create_connection((url.host, url.port)) as client:
        client.setblocking(False)
        for _ in range(steps):
            await asyncio.sleep(0)
        await receiver.stop()
        with suppress(ConnectionResetError):  # it was not accepted yet
            async with asyncio.timeout(TestSocketTransport.patience):
                assert await asyncio.get_running_loop().sock_recv(client, 1) == b''
