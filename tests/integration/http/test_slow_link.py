"""A command that needs longer than the usual deadline of a call arrives over HTTP."""

import asyncio
import socket
from contextlib import AsyncExitStack, suppress
from functools import partial

import pytest

from consensual import Node, http
from consensual.testing.free_ports import free_url
from tests.support.ledger import Ledger

SPEED, SIZE = 60_000, 500_000
"""In bytes per second, and in bytes. The link needs over 8 s, and the usual deadline is 6.4 s."""


async def forward(source, sink, speed):
    with suppress(OSError):
        while data := await source.read(4096):
            await asyncio.sleep(len(data) / speed)
            sink.write(data)
            await sink.drain()
    sink.close()


async def relay(port, tasks, reader, writer):
    tasks.append(asyncio.current_task())
    replies, requests = await asyncio.open_connection('127.0.0.1', port)
    try:
        await asyncio.gather(forward(reader, requests, SPEED), forward(replies, writer, 1e9))
    finally:
        requests.close()
        writer.close()


async def start_behind_a_relay(stack, tasks):
    url, port = free_url(), free_url().port
    sender = await stack.enter_async_context(http.Sender(url))
    node = Node.from_url(url, sender=sender, state_machine=Ledger())
    await stack.enter_async_context(http.Receiver(node, host='127.0.0.1', port=port))
    listener = socket.create_server(('127.0.0.1', url.port))
    # With small buffers, the data wait at the sender, as they do on a real link.
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
    server = await asyncio.start_server(partial(relay, port, tasks), sock=listener, limit=4096)
    stack.callback(server.close)
    return await stack.enter_async_context(node)


@pytest.mark.asyncio
async def test_large_command_of_a_follower_arrives_and_writes_continue():
    """The follower forwards the command, and the leader sends it back as an entry."""
    tasks = []
    async with AsyncExitStack() as stack:
        leader, follower = [await start_behind_a_relay(stack, tasks) for _ in range(2)]
        await leader.operations.solo()
        await leader.operations.attach_nodes([follower.url], timeout=60)
        assert await follower.execute('add', 'x' * SIZE, timeout=240) == 1
        assert await follower.execute('add', 'small', timeout=60) == 2
    await asyncio.gather(*tasks)
