"""The HTTP transport passes the conformance suite for transports, also with mutual TLS."""

import ssl
from functools import cached_property
from typing import Any

import pytest
import trustme
from yarl import URL

from consensual.http import Receiver, Sender
from consensual.raft.interfaces import Endpoint
from consensual.testing.conformance import TransportConformance

TOKEN = 'peer-token'  # noqa: S105 - only for this test


class HTTPConformance(TransportConformance):
    """What both classes below have in common."""

    async def release(self, sender: Any) -> None:
        await sender.close()

    @pytest.mark.more  # the sender closes a silent connection after 7.5 s
    async def test_connection_to_a_vanished_host_is_replaced(self) -> None:
        await super().test_connection_to_a_vanished_host_is_replaced()


class TestHTTPTransport(HTTPConformance):
    """Nodes on the loopback interface, with a peer token."""

    def make_sender(self, url: URL) -> Sender:
        return Sender(url, token=TOKEN)

    def make_receiver(self, endpoint: Endpoint) -> Receiver:
        return Receiver(endpoint, peer_token=TOKEN)


@pytest.mark.more
class TestHTTPTransportWithMutualTLS(HTTPConformance):
    """Both ends have a certificate of the same authority."""

    @cached_property
    def authority(self) -> trustme.CA:
        return trustme.CA()

    def context(self, purpose: ssl.Purpose) -> ssl.SSLContext:
        context = ssl.create_default_context(purpose)
        self.authority.configure_trust(context)
        self.authority.issue_cert('127.0.0.1').configure_cert(context)
        context.verify_mode = ssl.CERT_REQUIRED
        return context

    def url(self, name: str) -> URL:
        return super().url(name).with_scheme('https')

    def make_sender(self, url: URL) -> Sender:
        return Sender(url, ssl=self.context(ssl.Purpose.SERVER_AUTH))

    def make_receiver(self, endpoint: Endpoint) -> Receiver:
        return Receiver(endpoint, ssl=self.context(ssl.Purpose.CLIENT_AUTH))
