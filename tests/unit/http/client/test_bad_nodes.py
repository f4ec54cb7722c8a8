"""A client treats a node that sends invalid data as unreachable, and uses another node."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import pytest
from yarl import URL

from consensual.http import Client
from consensual.http.client.protocol import RESPONSE_LIMIT, Answers, Result, encode
from consensual.testing.free_ports import free_url
from tests.support.http.client_clusters import ServedCluster
from tests.support.http.raw_connections import HEAD, PART, RawConnection, fake_server, frames_of
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

INVALID = [
    frames_of(0, data=b''),
    frames_of(0, data=b'\xc1'),
    frames_of(0, data=b'\x91' * 100_000),
    frames_of(0, data=b'\xdd\xff\xff\xff\xff'),  # begins a huge array
    frames_of(0, data=b'\x93\xa1\xff\xa1x\x90'),  # not UTF-8
    frames_of(0, data=msgspec.msgpack.encode({'leader': ''})),  # not an array
    # 7 is not a kind of answer.
    frames_of(0, data=msgspec.msgpack.encode(['', 'x', [[7, 1, 'null']]])),
    # The request number is a text.
    frames_of(0, data=msgspec.msgpack.encode(['', 'x', [[0, 'one', 'null']]])),
    frames_of(PART, data=HEAD.pack(RESPONSE_LIMIT + 1, 0, 0)),
    b'HTTP/1.1 400 Bad Request\r\n\r\n',
]
"""What a node sends in place of its answers. A client must refuse it."""


@asynccontextmanager
async def fake_node(
    data: bytes, cluster_id: str = 'cluster'
) -> AsyncIterator[tuple[URL, list[bytes]]]:
    """Serve a fake node; yield its URL, and the list of messages with requests that it received.

    data: sent after each message with requests. The answer to the first message, which is empty, is
        valid.
    """
    url, received = free_url(), list[bytes]()

    async def serve(connection: RawConnection) -> None:
        await connection.accept()
        await connection.receive()
        connection.send(0, data=encode(Answers(str(url), cluster_id, [], 2, False)))
        while (message := await connection.receive()).kind == 0:
            received.append(message.data)
            connection.writer.write(data)

    async with fake_server(serve, url):
        yield url, received


@pytest.mark.parametrize('number', range(len(INVALID)))
async def test_client_switches_to_another_node_after_invalid_data(number: int) -> None:
    async with (
        ServedCluster(1) as cluster,
        fake_node(INVALID[number], cluster.members[0].node.status.cluster_id) as (url, received),
    ):
        (member,) = cluster.members
        await member.close()  # so that the client connects to the fake node first
        async with Client([url, member.url], timeout=60.0) as client:
            query = asyncio.create_task(client.query('entries'))
            await until(lambda: received)
            await member.open()
            assert await query == []


@pytest.mark.more
async def test_answers_with_unknown_request_numbers_are_ignored() -> None:
    forged = encode(
        Answers('', 'cluster', [Result(n, '"forged"') for n in range(100, 200)], 2, False)
    )
    async with (
        fake_node(frames_of(0, data=forged)) as (url, received),
        Client([url], timeout=0.5) as client,
    ):
        while not received:  # a call may time out before the client is connected
            with pytest.raises(Exception, match=r'0\.5 s'):
                await client.query('entries')


async def test_client_that_is_closed_while_it_changes_to_the_leader_leaves_no_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The follower does not react when the client disconnects from it."""
    # A connection that was left open must not end by itself.
    monkeypatch.setattr('consensual.http.client.connection.LOSS_LIMIT', 3600.0)
    leader, open_connections = free_url(), set[RawConnection]()
    is_disconnecting = asyncio.Event()

    async def serve(connection: RawConnection) -> None:
        await connection.accept()
        open_connections.add(connection)
        await connection.receive()
        connection.send(0, data=encode(Answers(str(leader), 'cluster', [], 2, False)))
        try:
            await connection.receive()
            is_disconnecting.set()
            await connection.reader.read()  # until the client closes the connection
        finally:
            open_connections.discard(connection)

    async with fake_server(serve) as follower, fake_server(serve, leader):
        async with Client([follower]):
            await is_disconnecting.wait()
            assert len(open_connections) == 2
        await until(lambda: not open_connections)
