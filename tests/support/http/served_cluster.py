"""Nodes for the tests of the command line: they run in memory, and each serves HTTP on loopback."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest
from aiohttp import web
from yarl import URL

from consensual.cli import main
from consensual.http.client.server import ClientServer
from consensual.http.rest.routes import Rest
from consensual.machines import KeyValueStore
from consensual.raft import Node, communication
from tests.support.http.serving import Open

Output = pytest.CaptureFixture[str]


@asynccontextmanager
async def nodes_served(
    size: int, *, access: Any = None, machine: Any = KeyValueStore, **options: Any
) -> AsyncIterator[list[Node]]:
    """Yield nodes that are in no cluster yet. Each serves clients and the REST API at its own URL.

    access: which requests are allowed; by default all of them.
    machine: the class of the state machine.
    options: keyword arguments of `Node.from_url`.
    """
    nodes_by_id: dict[str, Node] = {}  # here the nodes find each other
    options.setdefault('election_timeout', 5.0)  # no election, even on a busy machine
    async with AsyncExitStack() as stack:
        nodes = []
        for _ in range(size):
            server_socket = socket.create_server(('127.0.0.1', 0))
            url = URL.build(scheme='http', host='127.0.0.1', port=server_socket.getsockname()[1])
            sender = communication.Sender([url], nodes_by_id)
            node = Node.from_url(url, sender=sender, state_machine=machine(), **options)
            communication.Receiver(node, nodes_by_id).start()
            app = web.Application()
            ClientServer(node, access or Open()).install(app)
            Rest(node, access or Open()).install(app)
            runner = web.AppRunner(app, handler_cancellation=True)
            await runner.setup()
            await web.SockSite(runner, server_socket).start()
            stack.push_async_callback(node.stop)
            stack.push_async_callback(runner.cleanup)
            nodes.append(node)
        yield nodes


@asynccontextmanager
async def cluster_served(
    size: int, *, access: Any = None, **options: Any
) -> AsyncIterator[list[Node]]:
    """Yield the nodes of a cluster; the first one is the leader.

    access, options: see `nodes_served`.
    """
    async with nodes_served(size, access=access, **options) as nodes:
        # `solo` and `attach_nodes` return None, or the reason why they failed.
        assert await nodes[0].solo() is None
        if size > 1:
            assert await nodes[0].attach_nodes([node.url for node in nodes[1:]]) is None
        yield nodes


async def consensual(*arguments: object) -> int:
    """Do the same as `run` in another thread, so that the nodes can reply."""
    return await asyncio.to_thread(run, *arguments)


def run(*arguments: object) -> int:
    """Run a command as the console script does; return its exit status."""
    try:
        return main([str(argument) for argument in arguments])
    except SystemExit as error:
        return int(error.code or 0)  # argparse exits with a number
