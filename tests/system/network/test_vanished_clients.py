"""A host that loses its power does not close its connections. A node finds out by itself."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import pytest
from aiohttp import web

from consensual._net import connections as accepted_connections
from consensual._net.connections import AcceptedConnections, HTTPProtocol
from tests.support.processes.program import Program, killed_at_the_end
from tests.system.network import namespaces

CLIENT = """
import socket, sys, time
connection = socket.create_connection((sys.argv[1], sys.argv[2]))
connection.sendall(b'GET / HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n')
time.sleep(60)
"""

LOSS_TIMEOUT = 3
"""Seconds until the connection is closed in these tests."""


@asynccontextmanager
async def served(address: str, app: web.Application) -> AsyncIterator[int]:
    """Serve an application as `Receiver` does; yield the port."""
    connections = AcceptedConnections()
    connections.install(app)
    runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
    await runner.setup()
    make_protocol = partial(HTTPProtocol, connections, runner.server)
    async with await asyncio.get_running_loop().create_server(make_protocol, address, 0) as server:
        yield server.sockets[0].getsockname()[1]
        await runner.cleanup()


@pytest.mark.more
@pytest.mark.skipif(bool(namespaces.reason_to_skip()), reason=namespaces.reason_to_skip())
@pytest.mark.asyncio
@pytest.mark.parametrize('has_unsent_data', [False, True])
async def test_connection_of_a_vanished_host_is_closed(
    monkeypatch: pytest.MonkeyPatch, has_unsent_data: bool
) -> None:
    """Also if data wait for an acknowledgement: then the system sends no probes."""
    monkeypatch.setattr(accepted_connections, 'LOSS_TIMEOUT', LOSS_TIMEOUT)
    monkeypatch.setattr(accepted_connections, 'PROBE_INTERVAL', 1)
    monkeypatch.setattr(accepted_connections, 'PROBE_COUNT', 2)
    has_begun, has_vanished, is_closed = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def handle(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        has_begun.set()
        try:
            await has_vanished.wait()
            if has_unsent_data:
                await response.write(b'news')
            await asyncio.Event().wait()
        finally:
            is_closed.set()
        return response

    app = web.Application()
    app.router.add_get('/', handle)
    with namespaces.network_of(1, uses_routes=True) as network:
        (host,) = network.hosts
        async with served(f'{network.subnet}.254', app) as port:
            command = [*host.wrapper, sys.executable, '-c', CLIENT, f'{network.subnet}.254', port]
            client = Program(command)
            async with killed_at_the_end(client, timeout=30):
                await client.start()
                await has_begun.wait()
                namespaces.run(*host.wrapper, 'ip', 'link', 'set', 'eth0', 'down')
                has_vanished.set()
                async with asyncio.timeout(3 * LOSS_TIMEOUT):
                    await is_closed.wait()
