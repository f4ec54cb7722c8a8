"""A network between clusters that a test can disturb."""

from collections.abc import Collection, MutableMapping
from typing import Any

import pytest
from yarl import URL

from consensual.raft import communication
from tests.support.cluster import Network


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Network:
    """Return the network of all clusters with `memory://` addresses in this test."""
    network = Network()

    def make_sender(urls: Collection[URL], nodes: MutableMapping[str, Any]) -> communication.Sender:
        network.nodes = nodes  # type: ignore[assignment]
        (url,) = urls
        return network.sender(url.authority)

    monkeypatch.setattr(communication, 'Sender', make_sender)
    return network
