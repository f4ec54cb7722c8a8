"""A node serves a client's renewals while large responses wait for it, but within its memory."""

import asyncio
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from typing import Any

import pytest

from consensual._net.framing import HEAD, Connection
from consensual._net.route_limits import TOTAL_LIMIT, RouteLimits
from consensual.http.client.protocol import OpenSession, Result, Watch, decode_answers, encode
from consensual.http.client.server import COMMAND_BACKLOG_LIMIT, UNSENT_LIMIT, ClientServer
from consensual.machines import KeyValueStore
from tests.support.cluster import NodeCluster
from tests.support.http.serving import Open
from tests.support.waiting import until
from tests.unit.http.fake_transports import FakeTransport
from tests.unit.http.wires import execute, query

pytestmark = [
    pytest.mark.asyncio(loop_factories=['asyncio']),  # uvloop has no virtual time
    pytest.mark.looptime(end=900, idle_timeout=2, noop_cycles=0),
]

MB = 1_000_000


def text(size: int) -> str:
    return 'x' * size


class Texts(NodeCluster):
    """Nodes with a command and a query `text`, which return the given number of characters."""

    def make(self, name: str, **options: Any) -> Any:
        store = KeyValueStore()
        store.queries = {**store.queries, 'text': text}
        store.processors = {**store.processors, 'text': text}
        return super().make(name, state_machine=store, **options)


class Reader(FakeTransport):
    """A client that reads nothing until `read_all`.

    answers: those that it has read, in the order of their arrival.
    """

    def __init__(self) -> None:
        super().__init__()
        self.answers: list[Any] = []
        self._numbers = count(1)
        self._sequences = count()
        self._session = 0
        self._decoder = Connection(
            'the client',
            lambda _kind, _number, data: self.answers.extend(decode_answers(data).answers),
            message_limit=TOTAL_LIMIT,
            silence_limit=60,
        )

    async def carry(self, connection: Connection) -> None:
        self.protocol = connection
        connection.connection_made(self)
        await connection.ended

    def get_write_buffer_size(self) -> int:
        """Like a real transport, drop the buffer when the connection is aborted."""
        return 0 if self.was_aborted else super().get_write_buffer_size()

    async def open_session(self) -> None:
        await until(lambda: self.protocol is not None)
        await self.send(OpenSession(next(self._numbers), 60.0))
        await self.read_all(1)
        self._session = int(self.answers.pop().result)

    def request(self, kind: str, size: int) -> Any:
        number, parameters = next(self._numbers), str(size)
        if kind == 'command':
            sequence = next(self._sequences)
            return execute(
                self._session,
                number=number,
                sequence=sequence,
                action='text',
                parameters=parameters,
            )
        if kind == 'watch':
            return Watch(number, 'text', parameters, seen='', is_condition=False, timeout=60.0)
        return query('text', parameters, number=number, is_linearizable=kind == 'query')

    async def send(self, *requests: Any) -> None:
        assert self.is_reading
        data = encode([*requests])
        self.protocol.data_received(HEAD.pack(len(data), 0, 0) + data)
        await asyncio.sleep(0.01)

    async def read_all(self, number: int) -> None:
        def has_all() -> bool:
            self._decoder.data_received(bytes(self.sent))
            self.sent.clear()
            return len(self.answers) == number

        self.unblock()
        await until(has_all)
        self.is_blocked = True


@asynccontextmanager
async def readers(number: int = 1, limit: int = TOTAL_LIMIT) -> AsyncIterator[list[Reader]]:
    """Connect clients to a node that has `limit` bytes for unread responses."""
    clock = asyncio.get_running_loop().time
    async with Texts('a') as cluster, asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        limits = RouteLimits(limit, clock=clock)
        server = ClientServer(cluster['a'], Open(), unread=limits, clock=clock)
        clients = [Reader() for _ in range(number)]
        for client in clients:
            tasks.create_task(server.accept(client.carry))
            stack.callback(client.abort)
            await client.open_session()
        yield clients


@pytest.mark.parametrize(
    ('kind', 'number', 'size'),
    [
        ('query', 1, 6 * MB),
        ('query', 6, MB),
        ('query', 300, 20_000),
        ('local query', 24, MB),
        ('watch', 6, MB),
        ('command', 6, MB),
    ],
)
async def test_small_command_overtakes_waiting_responses(kind: str, number: int, size: int) -> None:
    async with readers() as (client,):
        await client.send(*(client.request(kind, size) for _ in range(number)))
        assert client.protocol.unsent > UNSENT_LIMIT
        renewal = client.request('command', 1)
        await client.send(renewal)
        await client.read_all(number + 1)
        assert Result(renewal.number, '"x"') in client.answers[:2]
        assert sorted(len(each.result) for each in client.answers) == [3, *number * [size + 2]]


@pytest.mark.parametrize('kind', ['query', 'local query', 'watch'])
async def test_reads_wait_while_many_responses_are_unsent(kind: str) -> None:
    async with readers() as (client,):
        for _ in range(8):
            await client.send(client.request(kind, MB))
        assert UNSENT_LIMIT < client.protocol.unsent < UNSENT_LIMIT + MB
        await client.read_all(8)


async def execute_until_paused(client: Reader) -> None:
    for _ in range(30):
        if client.is_reading:
            await client.send(client.request('command', MB))
    assert not client.is_reading


async def test_unread_results_of_commands_pause_reading() -> None:
    """Responses that the client has read earlier do not raise that limit."""
    async with readers() as (client,):
        await client.send(client.request('query', 6 * MB))
        await client.read_all(1)
        await execute_until_paused(client)
        assert client.protocol.unsent < COMMAND_BACKLOG_LIMIT + UNSENT_LIMIT + 2 * MB
        client.unblock()
        await until(lambda: client.is_reading)


async def test_reading_pauses_early_if_the_node_has_no_memory_for_responses() -> None:
    async with readers(3, limit=12 * MB) as (*others, client):
        for other in others:
            await other.send(other.request('query', 6 * MB))
        await execute_until_paused(client)
        assert client.protocol.unsent < UNSENT_LIMIT + MB


async def test_bursts_of_commands_cannot_exhaust_the_memory() -> None:
    """Only a client with a backlog is disconnected, and only at four times the limit."""
    async with readers(10, limit=MB) as (*early, late, modest):
        for client in early:
            await client.send(client.request('command', MB))
        await late.send(*(late.request('command', MB) for _ in range(8)))
        await modest.send(modest.request('command', MB))
        assert [each for each in (*early, late, modest) if each.was_aborted] == [late]
        await modest.read_all(1)


async def test_burst_of_commands_may_exceed_the_limit_for_responses() -> None:
    async with readers(limit=2 * MB) as (client,):
        await client.send(*(client.request('command', MB) for _ in range(7)))
        await client.read_all(7)


async def test_abort_frees_unsent_responses_immediately() -> None:
    async with readers() as (client,):
        await client.send(client.request('query', MB))
        client.protocol.abort()
        assert client.protocol.unsent == 0


@pytest.mark.skipif(sys.platform != 'linux', reason='the buffers of other systems differ')
async def test_kernel_holds_few_bytes_ahead_of_a_renewal() -> None:
    """By default it takes 4 MB, which delay each small message by 1.5 s at 20 Mbit/s."""
    connection = Connection('a client', lambda *_: None, message_limit=MB, silence_limit=60)
    with socket.create_server(('127.0.0.1', 0)) as listener, socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        client.connect(listener.getsockname())
        accepted, _ = listener.accept()
        await asyncio.get_running_loop().connect_accepted_socket(lambda: connection, accepted)
        connection.send(0, 0, bytes(5 * MB))
        for _ in range(200):  # each iteration can send one chunk
            await asyncio.sleep(0)
        unsent = connection.unsent
        connection.abort()
        await connection.ended
    assert unsent > 4.5 * MB
