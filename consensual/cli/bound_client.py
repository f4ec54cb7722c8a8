"""A `Client` for the commands that need sessions or leases, which stays with one cluster."""

from collections.abc import Callable
from contextlib import suppress

from yarl import URL

from consensual.cli.rest_client import HEALTH_TIMEOUT, RequestError, RestClient, Status
from consensual.cli.terminal import warn
from consensual.http import Client
from consensual.http.client.connection import ClientConnection, Unreachable
from consensual.http.client.protocol import Response


async def make(client: RestClient, status: Status, timeout: float) -> Client:
    """Return a client, not yet open, for the first listed cluster that has a leader.

    status: that of the first healthy node, from `RestClient.ask`.
    """
    cluster = client.cluster
    if status.get('leader') is not None or len(client.urls) == 1:
        return _BoundClient(client, cluster, timeout)
    # After `solo`, the list may begin with a replica of the old cluster, which can serve no call.
    led: list[Status] = []
    for url in client.urls:
        with suppress(RequestError):
            other = await client.ask_one(url, 'GET', '/status', timeout=HEALTH_TIMEOUT)
            if other['leader'] is not None:
                if cluster in (None, other['cluster_id']):
                    return _BoundClient(client, other['cluster_id'], timeout)
                led.append(other)
    if led:
        warn(f'the cluster {cluster} has no leader, so the cluster of {led[0]["id"]} is used')
        cluster = led[0]['cluster_id']
    return _BoundClient(client, cluster, timeout)


class _BoundClient(Client):
    """Unlike a plain `Client`, never moves to another cluster, whichever seed it tries."""

    def __init__(self, client: RestClient, cluster: str | None, timeout: float) -> None:
        super().__init__(client.urls, token=client.token, ssl=client.context, timeout=timeout)
        self._only_cluster = cluster  # None: the first one that the client reaches

    async def _connect(
        self, url: URL, on_response: Callable[[Response], None], on_update: Callable[[], None]
    ) -> ClientConnection:
        connection = await super()._connect(url, on_response, on_update)
        self._only_cluster = self._only_cluster or connection.cluster
        if connection.cluster != self._only_cluster:
            await connection.close()
            raise Unreachable(f'{url} is not in the cluster {self._only_cluster}')
        return connection
