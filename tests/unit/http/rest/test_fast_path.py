"""A request has the same outcome whether aiohttp reads it, or `fast_path` does.

Most tests run in both ways. Each connection first sends a usual request, after which the short way
waits for the next one.
"""

import asyncio
import json
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any, NamedTuple

import pytest
import trustme
from aiohttp import web

from consensual._net import fast_path, listener, messages, route_limits
from consensual._net.fast_path import FastPathProtocol
from consensual.etcd.responses import base64
from consensual.http import Receiver, Sender, receiver
from consensual.machines import KeyValueStore
from consensual.raft import Node
from consensual.testing.free_ports import free_url
from tests.support.http.raw_connections import PATIENCE, RawConnection
from tests.support.tasks import running_tasks

pytestmark = pytest.mark.asyncio

AUTHORITY = trustme.CA()

with_and_without_tls = pytest.mark.parametrize(
    'has_tls', [False, pytest.param(True, marks=pytest.mark.more)], ids=['plain', 'TLS']
)

RIGHT = 'Authorization: Bearer sesame'


def post(path: str, body: bytes, *lines: str, length: Any = None, token: str = RIGHT) -> bytes:
    """Return a request with further header lines. A length of '' leaves that header out."""
    length = len(body) if length is None else length
    head = [f'POST {path} HTTP/1.1', 'Host: 127.0.0.1', token]
    head += [f'Content-Length: {length}' if length != '' else '', *lines]
    return '\r\n'.join([*filter(None, head), '', '']).encode() + body


def pair(key: str, size: int = 1) -> bytes:
    return json.dumps({'key': base64(key), 'value': base64('1' * size)}).encode()


def put(key: str, *lines: str, size: int = 1, **options: Any) -> bytes:
    return post('/v3/kv/put', pair(key, size), *lines, **options)


def rest_put(key: str, *lines: str, path: str = '/put', **options: Any) -> bytes:
    return post(path, json.dumps({'key': key, 'value': 1}).encode(), *lines, **options)


def chunked(key: str, **options: Any) -> bytes:
    body = b'%x\r\n%b\r\n0\r\n\r\n' % (len(pair(key)), pair(key))
    return post('/v3/kv/put', body, 'Transfer-Encoding: chunked', **options)


class Answer(NamedTuple):
    status: int
    headers: Any
    body: bytes


class Server:
    """A node with a store and a `Receiver`.

    received, parsed: the bytes that all its connections have got, and those that aiohttp has got.
    has_begun, may_end, is_cancelled: concern the query `wait`.
    """

    def __init__(self, *, has_tls: bool = False, **options: Any) -> None:
        self.url = free_url().with_scheme('https' if has_tls else 'http')
        self.received = self.parsed = self.sent = 0
        self.has_received = asyncio.Event()
        self.has_begun, self.may_end, self.is_cancelled = (asyncio.Event() for _ in range(3))
        store = KeyValueStore()
        store.queries = {**store.queries, 'wait': self._wait}
        self.node = Node.from_url(self.url, sender=Sender(self.url), state_machine=store)
        self.context: ssl.SSLContext | None = None
        if has_tls:
            self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            AUTHORITY.configure_trust(self.context)
            options['ssl'] = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            AUTHORITY.issue_cert('127.0.0.1').configure_cert(options['ssl'])
        self.receiver = Receiver(
            self.node, **{'client_token': 'sesame', 'peer_token': 'of peers', **options}
        )

    async def _wait(self, is_waiting: bool) -> str:
        if is_waiting:
            self.has_begun.set()
            try:
                await self.may_end.wait()
            except asyncio.CancelledError:
                self.is_cancelled.set()
                raise
        return 'done'

    @asynccontextmanager
    async def connect(self, *first: bytes) -> AsyncIterator[RawConnection]:
        """Open a connection, and send requests that succeed."""
        plain = socket.socket()
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)  # so that it gets full
        plain.connect(('127.0.0.1', self.url.port))
        name = self.context and '127.0.0.1'
        streams = await asyncio.open_connection(sock=plain, ssl=self.context, server_hostname=name)
        connection = RawConnection(*streams)
        try:
            for request in first:
                assert (await self.ask(connection, request)).status == 200
            yield connection
        finally:
            connection.writer.transport.abort()

    async def send(self, connection: RawConnection, packet: bytes) -> None:
        """Send data, and wait until the server has got them. So they are not joined with others."""
        self.sent += len(packet)
        connection.writer.write(packet)
        async with asyncio.timeout(PATIENCE):
            while self.received < self.sent:
                self.has_received.clear()
                await self.has_received.wait()

    async def ask(self, connection: RawConnection, request: bytes) -> Answer:
        await self.send(connection, request)
        return await receive(connection)

    async def keys(self) -> str:
        """Return the keys, which have one letter each, in the order in which they were written."""
        items = (await self.node.query('range', {'prefix': ''}))['items']
        return ''.join(item['key'] for item in sorted(items, key=lambda item: item['version']))


async def receive(connection: RawConnection) -> Answer:
    line, headers = await connection.receive_http()
    async with asyncio.timeout(PATIENCE):
        body = await connection.reader.readexactly(int(headers.get('Content-Length', 0)))
    return Answer(int(line.split()[1]), headers, body)


async def is_closed(connection: RawConnection) -> bool:
    """Wait for the end of the connection. Return False if further data arrive instead."""
    async with asyncio.timeout(PATIENCE):
        with suppress(ConnectionResetError):
            return not await connection.reader.read(1)
    return True


@pytest.fixture(params=[False, True], ids=['aiohttp', 'short way'])
def is_short(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    if not request.param:
        monkeypatch.setattr(fast_path, 'HEAD_LIMIT', 0)
    return bool(request.param)


Serve = Callable[..., Any]


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch, is_short: bool) -> Serve:  # noqa: ARG001
    """Return a context manager that runs a `Server`. No task or error may be left at its end."""
    monkeypatch.setattr(fast_path, 'WAIT_TIME', 1000)
    pass_on, parse = FastPathProtocol.data_received, web.RequestHandler.data_received

    @asynccontextmanager
    async def running(**options: Any) -> AsyncIterator[Server]:
        server = Server(**options)

        def count_received(protocol: FastPathProtocol, data: bytes) -> None:
            server.received += len(data)
            server.has_received.set()
            pass_on(protocol, data)

        def count_parsed(protocol: web.RequestHandler, data: bytes) -> None:
            server.parsed += len(data)
            parse(protocol, data)

        monkeypatch.setattr(FastPathProtocol, 'data_received', count_received)
        monkeypatch.setattr(web.RequestHandler, 'data_received', count_parsed)
        tasks, errors = running_tasks(), []
        asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
        async with server.receiver, server.node:
            await server.node.operations.solo()
            yield server
        if left := running_tasks() - tasks:
            assert not (await asyncio.wait(left, timeout=PATIENCE))[1]
        assert not errors

    return running


class Case(NamedTuple):
    """What a client does on a connection.

    steps: bytes are sent as one packet, and a number is the status of the next response.
    keys: those that are written, in order.
    is_closed: the server closes the connection. Otherwise it answers a further request.
    is_usual: aiohttp gets none of the packets if there is a short way.
    """

    steps: list[bytes | int]
    keys: str = ''
    is_closed: bool = False
    is_usual: bool = False


A, B, C = put('a'), put('b'), put('c')
LENGTH = len(pair('a'))
HEAD, BODY = A[:-LENGTH], A[-LENGTH:]
HEALTH = b'GET /health HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n'
WRONG = 'Authorization: Bearer sesamo'
REFUSED = {'is_closed': True}

CASES = {
    'repeated heads': Case([A, 200, rest_put('b'), 200, C, 200], 'abc', is_usual=True),
    'another length': Case([put('a', size=999), 200], 'a', is_usual=True),
    'a separate body': Case([HEAD, BODY[:5], BODY[5:], 200], 'a', is_usual=True),
    'a request inside a body': Case([post('/v3/kv/put', B), 400], is_usual=True),
    'no body': Case([post('/v3/kv/put', b''), 400], is_usual=True),
    'invalid JSON': Case([post('/put', b'{'), 400], is_usual=True),
    'invalid UTF-8': Case([post('/v3/kv/put', b'{"key":"\xff"}'), 400], is_usual=True),
    'a command that fails': Case([post('/put', b'{}'), 422], is_usual=True),
    'single bytes': Case([*(bytes([byte]) for byte in A), 200], 'a'),
    'a split end of the head': Case([HEAD[:-1], HEAD[-1:] + BODY, 200], 'a'),
    'a split length': Case([HEAD[:-5], HEAD[-5:] + BODY, 200], 'a'),
    'pipelining': Case([A + B + C, 200, 200, 200], 'abc'),
    'pipelining after a separate body': Case([HEAD, BODY + B, 200, 200], 'ab'),
    'pipelining of a part': Case([A + B[:20], 200, B[20:], 200], 'ab'),
    'pipelining of a head': Case([B + HEAD, 200, BODY, 200], 'ba'),
    'a refused body that looks like a request': Case(
        [post('/v3/kv/put', b'', length=len(B), token=WRONG), 401, B]
    ),
    'another route between': Case([A, 200, HEALTH, 200, B, 200], 'ab'),
    'an empty line before': Case([b'\r\n' + A, 200, b'\r\n' + B, 200], 'ab'),
    'many heads': Case([it for n in range(20) for it in (put('a', f'Id: {n}'), 200)], 'a'),
    'a long head': Case([put('a', *[f'{name}: {"x" * 5000}' for name in 'XY']), 200] * 2, 'a'),
    'the same length twice': Case([put('a', f'Content-Length: {LENGTH}'), 400], **REFUSED),
    'two lengths': Case([put('a', 'Content-Length: 0'), 400], **REFUSED),
    'a list of lengths': Case([put('a', length=f'{LENGTH}, {LENGTH}'), 400], **REFUSED),
    'a length with a sign': Case([put('a', length=f'+{LENGTH}'), 400], **REFUSED),
    'a negative length': Case([put('a', length=-1), 400], **REFUSED),
    'a huge length': Case([put('a', length='9' * 5000), 400], **REFUSED),
    'a length with zeros': Case([put('a', length=f'00{LENGTH}'), 200] * 2, 'a'),
    'a length that is too short': Case([put('a', length=LENGTH - 1)[:-1], 400], is_usual=True),
    'a length in another header': Case(
        [put('a', 'X-Content-Length: 1'), 200, put('b', 'X-Content-Length: 2'), 200], 'ab'
    ),
    'chunks': Case([chunked('a', length=''), 200, chunked('b', length=''), 200], 'ab'),
    'chunks and a length': Case([chunked('a'), 400], **REFUSED),
    'an invalid chunk': Case(
        [chunked('a', length='').replace(b'\n0\r', b'\nzz\r'), 400], **REFUSED
    ),
    'a header that is too long': Case([put('a', f'X: {"x" * 9000}'), 400], **REFUSED),
    'a line without CR': Case([A.replace(b'1\r\nAuth', b'1\nAuth'), 400], **REFUSED),
    'expect': Case([put('a', 'Expect: 100-continue')[:-LENGTH], 100, BODY, 200] * 2, 'a'),
    'an unknown expectation': Case([put('a', 'Expect: more'), 417]),
    'compression': Case([rest_put('a', 'Content-Encoding: compress'), 415]),
    'connection: close': Case([put('a', 'Connection: close'), 200], 'a', is_closed=True),
    'HTTP/1.0': Case([A.replace(b'HTTP/1.1', b'HTTP/1.0'), 200], 'a', is_closed=True),
    'another method': Case([A.replace(b'POST', b'PUT'), 405]),
    'not HTTP': Case([b'\x16\x03\x01\r\n\r\n', 400], **REFUSED),
    'no token': Case([put('a', token=''), 400, rest_put('a', token=''), 401] * 2),
    'a wrong token': Case([put('a', token=WRONG), 401, rest_put('a', token=WRONG), 403] * 2),
    'a page of another site': Case([put('a', 'Origin: http://127.0.0.1:1'), 403] * 2),
    'another cluster': Case([rest_put('a', 'Consensual-Cluster: other'), 421] * 2),
    'an invalid timeout': Case([rest_put('a', path='/put?timeout=0'), 400] * 2),
    'a large body': Case([put('a', size=100_000), 200], 'a'),
    'a body that is too large': Case([post('/put', b' ' * (messages.BODY_LIMIT + 1)), 413]),
    'a login that is too large': Case(
        [
            *(post('/v3/auth/authenticate', b'{"password":"sesame"}'), 200),
            *(post('/v3/auth/authenticate', b'{"password":"sesame"}'.ljust(20_000)), 400),
        ]
    ),
}


@pytest.mark.parametrize('name', CASES)
@with_and_without_tls
async def test_requests_have_the_same_outcome_in_both_ways(
    serve: Serve, is_short: bool, name: str, has_tls: bool
) -> None:
    case = CASES[name]
    async with serve(has_tls=has_tls) as server:
        async with server.connect(rest_put('<'), put('<')) as connection:
            parsed = server.parsed
            for step in case.steps:
                if isinstance(step, bytes):
                    await server.send(connection, step)
                else:
                    assert (await receive(connection)).status == step
            assert (server.parsed == parsed) is (is_short and case.is_usual)
            if case.is_closed:
                assert await is_closed(connection)
            else:
                for _ in range(2):
                    assert (await server.ask(connection, put('>'))).status == 200
        assert await server.keys() == '<' + case.keys + '>' * (not case.is_closed)


async def test_body_that_looks_like_a_request_is_a_body(serve: Serve) -> None:
    """Its head arrives together with the previous request."""
    async with serve() as server, server.connect(A + post('/put', b'', length=len(B))) as client:
        assert (await server.ask(client, B)).status == 400
        assert await server.keys() == 'a'


async def test_response_has_the_same_headers_and_body(serve: Serve) -> None:
    get = post('/get', b'{"key":"a"}')
    async with serve() as server, server.connect(A, get) as connection:
        _, headers, body = await server.ask(connection, get)
        assert json.loads(body) == {
            'error': None,
            'result': await server.node.query('get', {'key': 'a'}),
        }
        assert {*headers} - {'Server'} == {'Content-Type', 'Content-Length', 'Date'}
        assert headers['Content-Type'] == 'application/json'
        assert headers['Date'].endswith(' GMT')


async def test_short_way_goes_on_after_other_requests_and_errors(
    serve: Serve, is_short: bool
) -> None:
    async with serve() as server, server.connect(HEALTH) as connection:
        for other in HEALTH, post('/put', b'{'), put('a', token=''), put('a', size=100_000):
            await server.ask(connection, other)
            await server.ask(connection, A)
            parsed = server.parsed
            assert (await server.ask(connection, B)).status == 200
            assert (server.parsed == parsed) is is_short


async def test_head_of_one_connection_means_nothing_on_another(serve: Serve) -> None:
    async with serve() as server, server.connect(A), server.connect(rest_put('b')) as other:
        parsed = server.parsed
        await server.ask(other, C)
        assert server.parsed == parsed + len(C)


async def test_limit_of_clients_holds_also_after_a_login(
    serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A login is a public request, which gives its connection no place among those of clients."""
    monkeypatch.setattr(listener, 'CLIENT_SHARE', 1.5 / listener.count_descriptors())
    login = post('/v3/auth/authenticate', b'{"password":"sesame"}')
    async with serve() as server, server.connect(A, A), server.connect(login, login) as other:
        assert (await server.ask(other, B)).status == 503


async def test_host_is_checked_in_each_request(serve: Serve) -> None:
    async with serve(client_token=None) as server, server.connect(A) as connection:
        for _ in range(2):
            request = B.replace(b'Host: 127.0.0.1', b'Host: 127.0.0.1/')
            assert (await server.ask(connection, request)).status == 403
        assert await server.keys() == 'a'


async def test_cluster_is_checked_in_each_request(serve: Serve) -> None:
    """The result of this check changes, although the head is the same."""
    async with serve() as server:
        request = rest_put('a', f'Consensual-Cluster: {server.node.status.cluster_id}')
        async with server.connect(request, request) as connection:
            await server.node.operations.solo()
            assert (await server.ask(connection, request)).status == 421


async def test_slow_body_times_out(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise slow clients could keep requests open for ever."""
    monkeypatch.setattr(fast_path, 'WAIT_TIME', 0.05)
    monkeypatch.setattr(messages, 'BODY_TIMEOUT', 0.01)
    async with serve() as server, server.connect(rest_put('a')) as connection:
        assert (await server.ask(connection, rest_put('b')[:-1])).status == 408
        assert await server.keys() == 'a'


@pytest.mark.more
async def test_idle_connection_is_closed(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fast_path, 'WAIT_TIME', 0.01)
    monkeypatch.setattr(receiver, 'IDLE_TIMEOUT', 2.0)
    async with serve() as server, server.connect(A) as connection:
        assert await is_closed(connection)


WAIT, DO_NOT_WAIT = post('/wait', b'true'), post('/wait', b'false')


async def test_request_that_arrives_during_another_is_answered_after_it(serve: Serve) -> None:
    async with serve() as server, server.connect(A, DO_NOT_WAIT) as connection:
        await server.send(connection, WAIT)
        await server.has_begun.wait()
        await server.send(connection, B)
        server.may_end.set()
        assert b'done' in (await receive(connection)).body
        assert b'header' in (await receive(connection)).body


async def test_disconnect_cancels_the_request(serve: Serve) -> None:
    async with serve() as server:
        async with server.connect(DO_NOT_WAIT) as connection:
            await server.send(connection, WAIT)
            await server.has_begun.wait()
        await asyncio.wait_for(server.is_cancelled.wait(), PATIENCE)


async def test_disconnect_before_the_end_of_the_body_changes_nothing(serve: Serve) -> None:
    async with serve() as server:
        async with server.connect(A) as connection:
            await server.send(connection, put('b', length=LENGTH + 1))
            connection.writer.write_eof()
            assert await is_closed(connection)
        assert await server.keys() == 'a'


@pytest.mark.more
async def test_draining_finishes_a_request_and_refuses_the_next_one(serve: Serve) -> None:
    async with serve() as server, server.connect(DO_NOT_WAIT) as busy, server.connect(A) as idle:
        await server.send(busy, WAIT)
        await server.has_begun.wait()
        draining = asyncio.create_task(server.receiver.drain(1000))
        while (answer := await server.ask(idle, A)).status == 200:  # until it has begun
            pass
        assert (answer.status, json.loads(answer.body)['code']) == (503, 14)
        assert await is_closed(idle)
        assert not draining.done()
        server.may_end.set()
        assert (await receive(busy)).status == 200
        await asyncio.wait_for(draining, PATIENCE)


async def test_stop_closes_idle_connections_at_once_and_finishes_requests(
    serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(receiver, 'SHUTDOWN_TIMEOUT', 1000)
    async with serve() as server, server.connect(DO_NOT_WAIT) as busy, server.connect(A) as idle:
        await server.send(busy, WAIT)
        await server.has_begun.wait()
        stopping = asyncio.create_task(server.receiver.stop())
        assert await is_closed(idle)
        server.may_end.set()
        assert (await receive(busy)).status == 200
        assert await is_closed(busy)
        await asyncio.wait_for(stopping, PATIENCE)


async def test_large_answer_is_counted_until_it_is_read(
    serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes = []
    monkeypatch.setattr(route_limits.RouteLimits, 'add', lambda _, __, size: sizes.append(size))
    read = post('/v3/kv/range', pair('a'))
    async with serve() as server, server.connect(read, put('a', size=500_000)) as connection:
        await server.ask(connection, read)
        await server.ask(connection, put('b'))
        _, _, body = await server.ask(connection, read)
        assert json.loads(body)['kvs'][0]['value'] == base64('1' * 500_000)
        assert sizes == [len(body)] * 2


@with_and_without_tls
async def test_answers_do_not_pile_up_for_a_client_that_does_not_read(
    serve: Serve, monkeypatch: pytest.MonkeyPatch, has_tls: bool
) -> None:
    """No request is handled while the unsent answers exceed the limit of the transport.

    The client sends each request after the previous one was handled, so it does not pipeline. The
    number of handled requests says nothing, because the system can take more data after a pause.
    """
    excess, is_handled, has_paused = [], asyncio.Event(), asyncio.Event()
    pause, send = FastPathProtocol.pause_writing, route_limits.RouteLimits.send

    def pause_writing(protocol: FastPathProtocol) -> None:
        has_paused.set()
        pause(protocol)

    def note_answer(unread: Any, request: web.Request, response: web.Response) -> Any:
        _, limit = request.transport.get_write_buffer_limits()
        excess.append(request.transport.get_write_buffer_size() - limit)
        is_handled.set()
        return send(unread, request, response)

    monkeypatch.setattr(FastPathProtocol, 'pause_writing', pause_writing)
    monkeypatch.setattr(route_limits.RouteLimits, 'send', note_answer)
    read = post('/v3/kv/range', pair('a'))
    async with (
        serve(has_tls=has_tls) as server,
        server.connect(put('a', size=45_000), read) as connection,
    ):
        count = 0
        while not has_paused.is_set():
            is_handled.clear()
            await server.send(connection, read)
            await asyncio.wait_for(is_handled.wait(), PATIENCE)
            count += 1
        for _ in range(20):
            await server.send(connection, read)
            await server.keys()  # takes as many turns of the event loop as the request would
        for _ in range(count + 20):
            assert (await receive(connection)).status == 200
    assert len(excess) == 2 + count + 20
    assert max(excess) <= 0
