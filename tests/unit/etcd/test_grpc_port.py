"""gRPC with a real client: tokens, limits, health checks and shutdown."""

import asyncio
import gc
import logging
from base64 import b64encode
from itertools import count

import grpc
import pytest

from consensual._net.access import Access
from consensual._net.route_limits import RouteLimits
from consensual.etcd.grpc.connection import Call
from consensual.machines.parameters import REQUEST_LIMIT
from tests.support.etcd.frames import GOAWAY, frame
from tests.support.etcd.grpc_connection import NAMES, GrpcClient, outcome_of
from tests.support.etcd.requests import A, B, Stores
from tests.support.etcd.served import served, served_store
from tests.support.http.serving import Guarded
from tests.support.waiting import until
from tests.unit.etcd.raw_port import PREFACE, until_closed

pytestmark = pytest.mark.asyncio

WATCH = {'create_request': {'key': A}}
PUBLIC = 'auth/authenticate', 'health/check', 'health/watch'

SMALL_WINDOW = ('grpc.http2.bdp_probe', 0)
"""With this option, a client takes only a little more than it reads."""


def zeros(size: int) -> str:
    return b64encode(bytes(size)).decode()


async def test_all_methods_but_the_public_ones_need_the_token() -> None:
    async with served_store(Guarded()) as port:
        wrong = GrpcClient(port.client.channel, token='barley')  # noqa: S106
        for path in NAMES.keys() - PUBLIC:
            assert await port.client.ask(path) == (
                'INVALID_ARGUMENT',
                'etcdserver: user name is empty',
            )
            assert await wrong.ask(path) == ('UNAUTHENTICATED', 'etcdserver: invalid auth token')
        assert await port.client.ask('health/check') == {'status': 'SERVING'}
        login = await port.client.ask('auth/authenticate', {'name': 'any', 'password': 'sesame'})
        for metadata in login, {'authorization': 'Bearer sesame'}:
            assert await GrpcClient(port.client.channel, **metadata).ask('kv/put', {'key': A}) == {}


async def test_backup_needs_the_operator_token() -> None:
    access = Access(client_token='sesame', operator_token='master')  # noqa: S106
    async with served_store(access) as port:
        client, operator = (GrpcClient(port.client.channel, token=t) for t in ('sesame', 'master'))
        assert await client.ask('maintenance/snapshot') == (
            'PERMISSION_DENIED',
            'etcdserver: permission denied',
        )
        parts = [part async for part in await operator.open('maintenance/snapshot')]
        assert parts[0]['blob'].startswith(b64encode(b'SQLite').decode())


async def test_token_is_not_in_the_debug_log(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, 'hpack')
    async with served_store(Guarded()) as port:
        client = GrpcClient(port.client.channel, token='sesame')  # noqa: S106
        assert await client.ask('kv/put', {'key': A}) == {}
    assert 'sesame' not in caplog.text
    assert logging.getLogger('hpack.hpack').filters == []


async def test_calls_are_counted_by_method_and_code() -> None:
    async with served_store() as port:
        await port.client.ask('kv/put', {'key': A})
        await port.client.ask('kv/put', {})
        await GrpcClient(port.client.channel, origin='http://127.0.0.1').ask('kv/put', {})
        counters = port.api.counters
    puts = counters.methods['/etcdserverpb.KV/Put']
    assert (puts.labels, puts.started) == (('unary', 'etcdserverpb.KV', 'Put'), 3)
    assert dict(puts.count_by_name()) == {'OK': 1, 'InvalidArgument': 1, 'PermissionDenied': 1}
    assert (counters.received_bytes, counters.sent_bytes > 0) == (3, True)


async def test_web_page_is_refused() -> None:
    async with served_store() as port:
        page = GrpcClient(port.client.channel, origin='http://127.0.0.1:1')
        assert (await page.ask('kv/put', {'key': A}))[0] == 'PERMISSION_DENIED'


async def test_size_of_a_request_is_limited() -> None:
    async with served_store() as port:
        too_large = 'INVALID_ARGUMENT', 'etcdserver: request is too large'
        ask = port.client.ask
        assert await ask('kv/put', {'key': A, 'value': zeros(REQUEST_LIMIT)}) == too_large
        assert await ask('kv/put', {'key': A, 'value': zeros(3 << 20)}) == (
            'RESOURCE_EXHAUSTED',
            'grpc: received message larger than max (3145736 vs. 2097152)',
        )
        assert await ask('auth/authenticate', {'password': 'x' * 20_000}) == too_large
        assert await ask('watch', {'create_request': {'key': zeros(1 << 20)}}) == too_large
        assert await ask('kv/range', {'key': A}) == {}


async def test_login_takes_no_memory_from_clients() -> None:
    """Anybody can send a login."""
    limits = RouteLimits()
    limits.budgets.small.claim(1 << 40)
    async with served_store(Guarded(), unread=limits) as port:
        login = {'name': 'x' * 5000, 'password': 'sesame'}
        assert await port.client.ask('auth/authenticate', login) == {'token': 'sesame'}


async def test_invalid_and_unknown_calls_get_errors() -> None:
    async with served_store() as port:
        channel = port.client.channel
        code, text = await outcome_of(channel.unary_unary(NAMES['kv/put'])(b'\xff\xff'))
        assert (code, text[:33]) == ('INTERNAL', 'grpc: error unmarshalling request')
        assert await outcome_of(channel.stream_unary(NAMES['kv/put'])(iter(()))) == (
            'INTERNAL',
            'grpc: the call has no request',
        )
        assert await outcome_of(channel.unary_unary('/etcdserverpb.Cluster/MemberAdd')(b'')) == (
            'UNIMPLEMENTED',
            'etcdserver: /etcdserverpb.Cluster/MemberAdd is not supported',
        )
        compressed = channel.unary_unary(NAMES['kv/range'])(
            b'\x0a\x7f' + bytes(127), compression=grpc.Compression.Gzip
        )
        assert (await outcome_of(compressed))[0] == 'UNIMPLEMENTED'


async def test_request_must_arrive_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr('consensual.etcd.grpc.server.BODY_TIMEOUT', 0.01)
    async with served_store() as port:
        stream = await port.client.open('kv/put')
        assert await outcome_of(stream.read()) == (
            'UNAVAILABLE',
            'etcdserver: the request did not arrive within 0.01 s',
        )


async def test_number_of_open_calls_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Calls without a token have a limit of their own, so they cannot take the places of others."""
    monkeypatch.setattr('consensual.etcd.grpc.server.CALL_LIMIT', 2)
    monkeypatch.setattr('consensual.etcd.grpc.server.UNAUTHORISED_CALL_LIMIT', 1)
    monkeypatch.setattr('consensual.etcd.grpc.server.BURST_LIMIT', 0)
    refused = 'RESOURCE_EXHAUSTED', 'etcdserver: too many requests'
    async with served_store() as port, port.connect() as channel:
        health = await GrpcClient(channel).open('health/watch', {})
        await health.read()
        assert await GrpcClient(channel).ask('health/check') == refused
        streams = [await port.client.open('watch', WATCH) for _ in range(2)]
        for stream in streams:
            assert await outcome_of(stream.read()) == {'created': True}
        assert await port.client.ask('kv/put', {'key': B}) == refused
        streams[0].cancel()

        async def is_accepted() -> bool:
            return await port.client.ask('kv/put', {'key': B}) == {}

        await until(is_accepted)


async def test_connections_without_a_token_make_room(monkeypatch: pytest.MonkeyPatch) -> None:
    """The oldest of them is closed. Connections of clients stay open, and have a limit."""
    monkeypatch.setattr('consensual._net.listener.UNAUTHORISED_LIMIT', 2)
    monkeypatch.setattr('consensual._net.listener.count_descriptors', lambda: 96)
    monkeypatch.setattr('consensual._net.listener.CLIENT_SHARE', 1 / 96)
    async with served_store() as port:
        watch = await port.client.open('watch', WATCH)
        await watch.read()
        silent = [await asyncio.open_connection('127.0.0.1', port.port) for _ in range(3)]
        await until_closed(silent[0][0])
        await port.client.ask('kv/put', {'key': A})
        assert 'events' in await watch.read()
        async with port.connect() as channel:
            code, text = await GrpcClient(channel).ask('kv/put', {'key': A})
        assert code == 'UNAVAILABLE'
        assert text.startswith('etcdserver: too many connections of clients are open (1)')
        for _, writer in silent:
            writer.close()


async def test_connection_that_sends_much_without_a_token_is_closed() -> None:
    """The frames are valid, and of a type that HTTP/2 ignores."""
    async with served_store(Guarded()) as port:
        reader, writer = await asyncio.open_connection('127.0.0.1', port.port)
        writer.write(PREFACE + (b'\0\x10\0\xf0\0\0\0\0\0' + bytes(4096)) * 40)
        await until_closed(reader)
        writer.close()


async def test_health_checks_do_not_add_up_to_that_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr('consensual.etcd.grpc.connection.UNAUTHORISED_BYTES', 2000)
    async with served_store(Guarded()) as port:
        for _ in range(100):
            assert await port.client.ask('health/check') == {'status': 'SERVING'}


async def test_first_request_of_a_client_may_be_large() -> None:
    async with served_store(Guarded()) as port:
        client = GrpcClient(port.client.channel, token='sesame')  # noqa: S106
        value = b64encode(b'x' * 900_000).decode()
        assert await client.ask('kv/put', {'key': A, 'value': value}) == {}
        assert (await client.ask('kv/range', {'key': A}))['kvs'][0]['value'] == value


async def test_client_that_does_not_read_its_watch_is_disconnected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with served_store() as port, port.connect(SMALL_WINDOW) as channel:
        watch = await GrpcClient(channel).open('watch', WATCH)
        await watch.read()
        monkeypatch.setattr('consensual.etcd.grpc.server.SEND_TIMEOUT', 0.01)
        await port.client.ask('kv/put', {'key': A, 'value': b64encode(b'x' * 900_000).decode()})
        async with asyncio.timeout(60):
            assert await watch.code() == grpc.StatusCode.UNAVAILABLE


@pytest.mark.more
@pytest.mark.parametrize('has_tls', [False, True])
async def test_unread_answers_are_limited_and_their_client_is_disconnected(has_tls: bool) -> None:
    """As long as it may still read, other large reads are refused."""
    ticks = count()
    unread = RouteLimits(2_000_000, clock=lambda: next(ticks) * 0.2)
    async with (
        served_store(unread=unread, has_tls=has_tls) as port,
        port.connect(SMALL_WINDOW) as channel,
    ):
        await port.client.ask('kv/put', {'key': A, 'value': b64encode(b'x' * 700_000).decode()})
        calls = [await GrpcClient(channel).open('kv/range', {'key': A}) for _ in range(2)]
        for call in calls:
            await call.done_writing()
            await call.initial_metadata()  # it is sent with the first part of the answer
        answers = [await port.client.ask('kv/range', {'key': A}) for _ in range(40)]
        assert answers[0] == ('RESOURCE_EXHAUSTED', 'etcdserver: too many requests')
        assert await calls[0].code() == grpc.StatusCode.UNAVAILABLE
        assert answers[-1]['count'] == '1'


async def test_response_with_many_keys_is_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    """A thread encodes it in pieces."""
    async with served_store() as port:
        for key in A, B:
            await port.client.ask('kv/put', {'key': key})
        request = {'key': A, 'range_end': 'AA=='}
        answer = await port.client.start('kv/range', request)
        monkeypatch.setattr('consensual.etcd.grpc.messages.HEAVY_RESPONSE', 1)
        monkeypatch.setattr('consensual.etcd.grpc.messages.PIECE', 1)
        assert await port.client.start('kv/range', request) == answer


async def test_leases_of_a_stream_are_renewed_in_order() -> None:
    async with served_store() as port:
        await port.client.ask('lease/grant', {'ID': 7, 'TTL': 600})
        stream = await port.client.open('lease/keepalive', *({'ID': n} for n in range(1, 101)))
        await stream.done_writing()
        answers = [(answer['ID'], answer.get('TTL')) async for answer in stream]
        assert answers == [(str(n), '600' if n == 7 else None) for n in range(1, 101)]


async def test_health_follows_the_leader_and_ends_watches_that_require_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr('consensual.etcd.health.LEADERLESS_TIMEOUT', 0)
    no_leader = 'UNAVAILABLE', 'etcdserver: no leader'
    async with Stores('a') as cluster, served(cluster['a']) as port:
        client = GrpcClient(port.client.channel, hasleader='true')
        health = await port.client.open('health/watch', {})
        watch = await client.open('watch', WATCH)
        assert (await health.read(), await outcome_of(watch.read())) == (
            {'status': 'SERVING'},
            {'created': True},
        )
        await cluster['a'].detach()
        assert await health.read() == {'status': 'NOT_SERVING'}
        assert await outcome_of(watch.read()) == await client.ask('maintenance/status') == no_leader
        assert 'version' in await port.client.ask('maintenance/status')
        assert await port.client.ask('health/check', {'service': 'liveness'}) == {
            'status': 'SERVING'
        }
        assert (await port.client.ask('health/check', {'service': 'other'}))[0] == 'NOT_FOUND'
        await cluster['a'].solo()
        assert await health.read() == {'status': 'SERVING'}
        assert await client.ask('kv/put', {'key': A}) == {}


@pytest.mark.more
async def test_shutdown_ends_streams_with_an_error_that_lets_clients_change_the_member() -> None:
    async with served_store() as port:
        streams = [
            await port.client.open('watch', WATCH),
            await port.client.open('lease/keepalive', {'ID': 1}),
            await port.client.open('health/watch', {}),
        ]
        for stream in streams:
            await stream.read()
        await port.drain(60)
        for stream in streams:
            assert await outcome_of(stream.read()) == ('UNAVAILABLE', 'etcdserver: server stopped')
        async with port.connect() as channel:
            assert (await GrpcClient(channel).ask('kv/put', {'key': A}))[0] == 'UNAVAILABLE'


@pytest.mark.more
async def test_shutdown_finishes_the_calls_that_a_client_has_begun() -> None:
    async with served_store() as port:
        await port.client.ask('kv/put', {'key': A})
        calls = [port.client.start('kv/put', {'key': A}) for _ in range(50)]
        await asyncio.wait(map(asyncio.ensure_future, calls), return_when=asyncio.FIRST_COMPLETED)
        await port.drain(60)
        assert [await outcome_of(call) for call in calls] == [{}] * 50


@pytest.mark.more
async def test_silent_connection_does_not_delay_the_shutdown() -> None:
    async with served_store() as port:
        reader, writer = await asyncio.open_connection('127.0.0.1', port.port)
        writer.write(PREFACE)
        await reader.read(1)
        async with asyncio.timeout(15):
            await port.drain(60)
            await reader.readuntil(frame(GOAWAY, b'\x7f\xff\xff\xff' + bytes(4)))
            await port.server.stop()
        await until_closed(reader)
        writer.close()


async def test_cancelled_call_is_freed_without_the_garbage_collector() -> None:
    """Thousands end at once when their clients go away, and a collection stops the event loop."""

    def is_freed() -> bool:
        return not any(type(each) is Call for each in gc.get_objects())

    gc.collect()
    gc.disable()
    try:
        async with served_store() as port:
            watch = await port.client.open('watch', WATCH)
            await watch.read()
            assert not is_freed()
            watch.cancel()
        assert is_freed()
    finally:
        gc.enable()
