"""A node without tokens accepts a request without `Host`, such as HAProxy's health check."""

import asyncio

import pytest

from consensual import Node, http
from consensual.machines import KeyValueStore
from consensual.testing.free_ports import free_url
from tests.support.http.raw_connections import tcp_connection_to


@pytest.mark.asyncio
@pytest.mark.parametrize('is_store', [False, True])
async def test_missing_host_is_accepted_but_no_foreign_empty_or_malformed_host(is_store):
    """On a store, etcd's API serves `/readyz`."""
    url = free_url()
    options = {'state_machine': KeyValueStore()} if is_store else {'processors': {'count': len}}
    node = Node.from_url(url, sender=http.Sender(url), **options)

    async def status_for(**headers):
        async with tcp_connection_to(url) as connection:
            connection.send_http('GET /readyz HTTP/1.0', headers)
            return int((await connection.receive_http()).line.split()[1])

    async with asyncio.timeout(60), http.Receiver(node), node:
        await node.operations.solo()
        await node.ensure_linearizable()
        assert await status_for() == 200
        assert await status_for(host='other.example') == 403
        for host in '', '127.0.0.1:x':
            assert await status_for(host=host) in (400, 403)  # aiohttp may reject it first
