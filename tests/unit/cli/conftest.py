"""Shared by the tests of the command line."""

from collections import Counter

import pytest

from consensual._host import takeover
from consensual.cli import cluster_status
from consensual.cli.rest_client import RestClient


@pytest.fixture(autouse=True)
def _fail_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let `serve` report an address or a file in use at once, instead of waiting for it."""
    monkeypatch.setattr(takeover, 'TAKEOVER_TIMEOUT', 0.0)


@pytest.fixture
def short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a command that waits for a cluster time out after two checks, however long they take."""
    fetch_cluster = cluster_status.fetch_cluster
    checks: Counter[RestClient] = Counter()  # each command has a client of its own

    async def fetch_twice(client: RestClient, timeout: float) -> cluster_status.Status:
        checks[client] += 1
        if checks[client] > 2:
            raise TimeoutError
        return await fetch_cluster(client, timeout)

    monkeypatch.setattr(cluster_status, 'fetch_cluster', fetch_twice)
    monkeypatch.setattr(cluster_status, 'CHECK_INTERVAL', 0.0)
