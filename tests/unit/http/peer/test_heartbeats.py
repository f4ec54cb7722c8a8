"""Heartbeats bypass data on a second connection, while entries keep their order."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import pytest

from consensual.http import Sender
from consensual.raft import MessageKind, ReceiverUnavailable
from consensual.raft.core.message_codec import encode
from consensual.raft.core.messages import AppendEntries
from tests.support.http.raw_connections import PING, PONG, REPLY, RawConnection, fake_server
from tests.unit.http.peers import Send, sending_to

pytestmark = pytest.mark.asyncio


def heartbeat(previous: int) -> dict[str, object]:
    """Return a heartbeat for a follower that has acknowledged entry 5."""
    return encode(AppendEntries(None, 1, 1, previous, 1, [], 0, 5))


@asynccontextmanager
async def follower() -> AsyncIterator[Send]:
    """Connect to a node that replies with the number of the connection, except to data."""
    connections: list[RawConnection] = []
    has_both = asyncio.Event()

    async def serve(connection: RawConnection) -> None:
        await connection.accept()
        connections.append(connection)
        if (number := len(connections)) == 2:
            connection.send(PING)
            assert (await connection.receive_frame()).kind == PONG
            has_both.set()
        while True:
            message = await connection.receive()
            fields = msgspec.msgpack.decode(message.data)
            if 'closes' in fields:
                return
            if 'data' not in fields:
                connection.send(REPLY, message.number, msgspec.msgpack.encode(number))

    async with asyncio.timeout(60), fake_server(serve) as url, sending_to(url) as send:
        assert [await send(heartbeat(5)) for _ in range(2)] == [1, 1]
        await has_both.wait()
        yield send


@pytest.mark.parametrize(
    ('backlog', 'message', 'connection'),
    [
        (100, heartbeat(5), 1),
        (20_000, heartbeat(5), 2),
        (10_000, heartbeat(9), 1),
        (100_000, heartbeat(9), 2),
        (100_000, heartbeat(5) | {'entries': [[]]}, 1),
    ],
    ids=['idle', 'behind entries', 'needs the entries', 'behind a snapshot', 'has entries'],
)
async def test_heartbeat_bypasses_data_unless_it_must_follow_it(
    backlog: int, message: object, connection: int
) -> None:
    async with follower() as send:
        data = asyncio.create_task(send({'data': 'x' * backlog}))
        await asyncio.sleep(0)
        assert await send(message) == connection
        data.cancel()
        await asyncio.wait([data])
        assert await send(message) == 1


async def test_heartbeats_do_not_hide_that_data_never_arrive() -> None:
    async def connection_behind_data() -> int:
        data = asyncio.create_task(send({'data': 'x' * 20_000}))
        await asyncio.sleep(0)
        number = await send(heartbeat(5))
        data.cancel()
        await asyncio.wait([data])
        return number

    async with follower() as send:
        with pytest.raises(ReceiverUnavailable):
            await send({'closes': 'x' * 20_000})
        assert [await connection_behind_data() for _ in range(2)] == [3, 3]
        await send({'arrives': 'x' * 20_000})
        assert await connection_behind_data() == 2


@pytest.mark.parametrize('is_connected', [False, True])
async def test_entries_keep_their_order_while_other_messages_overtake(
    *, is_connected: bool
) -> None:
    messages = {
        'large': (MessageKind.APPEND_ENTRIES, heartbeat(5) | {'entries': ['x' * 100_000]}),
        'small': (MessageKind.APPEND_ENTRIES, heartbeat(6) | {'entries': ['x']}),
        'heartbeat': (MessageKind.APPEND_ENTRIES, heartbeat(5)),
        'proposal': (MessageKind.PROPOSE, {}),
    }
    arrived = []

    async def serve(connection: RawConnection) -> None:
        await connection.accept()
        while True:
            message = await connection.receive()
            arrived.append(msgspec.msgpack.decode(message.data)['name'])
            connection.send(REPLY, message.number, msgspec.msgpack.encode({}))

    async def send(name: str) -> None:
        kind, message = messages[name]
        await sender.send(kind=kind, message=message | {'name': name}, url=url)

    async with fake_server(serve) as url, Sender('http://127.0.0.1:1') as sender:
        sender.urls = [url]
        if is_connected:
            await send('proposal')
        await asyncio.gather(*map(send, messages))
    assert arrived[-4:] == ['heartbeat', 'proposal', 'large', 'small']
