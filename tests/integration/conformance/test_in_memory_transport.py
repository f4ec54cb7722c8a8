"""The in-memory transport passes the conformance suite for transports (docs/design.md §2)."""

from functools import cached_property

import pytest
from yarl import URL

from consensual.raft import Node, communication
from consensual.raft.interfaces import Endpoint
from consensual.testing.conformance import TransportConformance


class TestInMemoryTransport(TransportConformance):
    """All nodes share a dict, which is their network."""

    pytestmark = pytest.mark.looptime(idle_timeout=2, noop_cycles=0)

    @cached_property
    def nodes(self) -> dict[str, Node]:
        return {}

    def url(self, name: str) -> URL:
        return URL(f'memory://{name}')

    def make_sender(self, url: URL) -> communication.Sender:
        return communication.Sender([url], self.nodes)

    def make_receiver(self, endpoint: Endpoint) -> communication.Receiver:
        return communication.Receiver(endpoint, self.nodes)
