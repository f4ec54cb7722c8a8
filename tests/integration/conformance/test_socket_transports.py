"""The suite for transports finds typical mistakes in transports over TCP."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from yarl import URL

from consensual.raft.interfaces import Endpoint
from consensual.testing.conformance import TransportConformance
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
