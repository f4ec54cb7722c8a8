"""Each error has its HTTP status, and invalid requests change nothing.

See docs/reference/rest.md for the statuses.
"""

import asyncio
import gzip
import io
import json
from typing import Any

import pytest
from aiohttp import ClientConnectionResetError, web
from aiohttp.test_utils import make_mocked_request

from consensual._net import messages
from consensual._net.messages import json_errors
from consensual.machines import KeyValueStore
from tests.support.cluster import NodeCluster, hang, swallow_reply
from tests.support.http.serving import ask, served
from tests.support.ledger import Ledger
from tests.unit.http.fuzz import raft_state_of

pytestmark = pytest.mark.asyncio

LIMIT = messages.BODY_LIMIT


async def test_connection_lost_before_the_response_is_not_a_server_error() -> None:
    """`json_errors` must not raise, because aiohttp would log the traceback.

    The status 499 appears only in logs: there is no connection on which it could be sent.
    """

    async def disconnect(_: web.Request) -> web.Response:
        raise ClientConnectionResetError('Cannot write to closing transport')

    answer = await json_errors(make_mocked_request('GET', '/raft'), disconnect)
    assert isinstance(answer, web.Response)
    assert answer.status == 499


INVALID_REQUESTS: list[tuple[str, str, bytes]] = [
    ('POST', '/add', b'{'),
    ('POST', '/add', b'{"a": NaN}'),
    ('POST', '/add', b'Infinity'),
    ('POST', '/add', b'1e999'),
    ('POST', '/add', b'"\xff"'),
    ('POST', '/add', b'"\\ud800"'),
    ('POST', '/add', b'1 2'),
    ('POST', '/add', b'[' * 100_000),
    ('POST', '/add', b'[' * 100_000 + b']' * 100_000),
    ('POST', '/add', b'{"a":' * 50_000 + b'1' + b'}' * 50_000),
    ('POST', '/add', b'[' * 150 + b']' * 150),
    ('POST', '/entries', b'{'),
    ('POST', '/entries?consistency=eventual', b'1'),
    ('POST', '/add?timeout=soon', b'1'),
    ('POST', '/add?timeout=0', b'1'),
    ('POST', '/add?timeout=-1', b'1'),
    ('POST', '/add?timeout=nan', b'1'),
    ('POST', '/add?timeout=inf', b'1'),
    ('POST', '/add?timeout=61', b'1'),
    ('POST', '/', b'null'),
    ('POST', '/', b'{}'),
    ('POST', '/', b'[]'),
    ('POST', '/', b'[1]'),
    ('POST', '/', b'"memory://b"'),
    ('POST', '/', b'["http://[::1"]'),
    ('POST', '/', b'["/path"]'),
    ('POST', '/', json.dumps([f'memory://n{n}' for n in range(messages.URL_LIMIT + 1)]).encode()),
    ('DELETE', '/', b'null'),
    ('DELETE', '/', b'[]'),
    ('DELETE', '/?reset=yes', b''),
    ('DELETE', '/?reset=true', b'["memory://b"]'),
    ('POST', '/leadership', b'[]'),
    ('POST', '/leadership', b'"/path"'),
    ('POST', '/snapshot?timeout=x', b''),
]


async def test_invalid_request_is_400_and_changes_nothing() -> None:
    async with NodeCluster('a') as cluster, served(cluster['a']) as client:
        before = cluster['a'].status
        for method, path, body in INVALID_REQUESTS:
            answer = await ask(client, method, path, data=body)
            assert answer.status == 400, (method, path, body[:40], answer)
            assert answer.error
        assert cluster['a'].status == before


async def test_too_large_body_is_413() -> None:
    """The length may be given by a `Content-Length`, or unknown until the body has arrived."""

    async def endless() -> Any:
        for _ in range(2 * LIMIT // 1000):
            yield b'x' * 1000

    async with NodeCluster('a') as cluster, served(cluster['a']) as client:
        for data, status in (
            (io.BytesIO(b'"%b"' % (b'x' * LIMIT)), 413),
            (endless(), 413),
            (b'"%b"' % (b'x' * (LIMIT - 2)), 413),  # the name of the action counts, too
            (b'"%b"' % (b'x' * (LIMIT - 100)), 200),
        ):
            assert (await ask(client, 'POST', '/add', data=data)).status == status
        assert len(cluster.ledgers['a'].entries) == 1


async def test_compressed_body_is_415() -> None:
    """A small compressed body could need a lot of memory when it is decompressed."""
    async with NodeCluster('a') as cluster, served(cluster['a']) as client:
        bomb = gzip.compress(b' ' * 2_000_000 + b'1')
        headers = {'Content-Encoding': 'gzip'}
        assert (await ask(client, 'POST', '/add', data=bomb, headers=headers)).status == 415
        assert cluster.ledgers['a'].entries == []


async def test_unknown_action_is_404() -> None:
    """The error lists the actions and queries that exist."""
    async with NodeCluster('a') as cluster, served(cluster['a']) as client:
        answer = await ask(client, 'POST', '/sub', 1)
        assert answer.status == 404
        assert "unknown action or query 'sub'" in str(answer.error)
        assert "'add'" in str(answer.error)
        assert "'count'" in str(answer.error)


async def test_exceptions_of_processors_and_queries_are_422() -> None:
    """A query with invalid parameters is 400. A command with them was applied, and failed: 422."""
    async with NodeCluster('a') as cluster, served(cluster['a']) as client:
        action = await ask(client, 'POST', '/fail', 7)
        assert action[:3] == (422, "processor 'fail' raised ValueError('no 7')", None)
        query = await ask(client, 'POST', '/broken', 7)
        assert query[:3] == (422, "query 'broken' raised ValueError('no 7')", None)
    machine = KeyValueStore()
    async with NodeCluster('a', state_machine=machine) as cluster, served(cluster['a']) as client:
        assert (await ask(client, 'POST', '/get', {'kex': 1})).status == 400
        assert (await ask(client, 'POST', '/put', {'kex': 1})).status == 422


async def test_command_with_a_lease_that_has_ended_is_410() -> None:
    processors = {'take': lambda lease, *, context: context.check_lease(lease)}
    async with NodeCluster('a', processors=processors) as cluster, served(cluster['a']) as client:
        answer = await ask(client, 'POST', '/take', 7)
        assert answer.status == 410
        assert 'the lease 7 has ended' in str(answer.error)


async def test_result_that_is_not_json_is_500() -> None:
    """The error says that the call succeeded, so that the client does not repeat it."""
    processors = {'odd': lambda _: object(), 'complex': lambda _: 1j, 'keys': lambda _: {7: 3}}
    ledger = Ledger()
    ledger.queries['price'] = lambda _: float('inf')
    async with (
        NodeCluster('a', state_machine=ledger, processors=processors) as cluster,
        served(cluster['a']) as client,
    ):
        for name in *processors, 'price':
            answer = await ask(client, 'POST', f'/{name}')
            assert answer.status == 500
            assert 'the call succeeded, but its result cannot be sent as JSON' in str(answer.error)


@pytest.mark.more
async def test_conflicting_membership_changes_are_409() -> None:
    """Here a request attaches a member, a node while another change is in progress, or a leader."""
    async with NodeCluster('ab', idle='c') as cluster, served(cluster['a']) as client:
        assert (await ask(client, 'POST', '/', ['memory://b'])).status == 409
        fault = cluster.network.add(hang, receiver='c')
        first = asyncio.create_task(ask(client, 'POST', '/', ['memory://c']))
        await cluster.until(lambda: any(key[1] == 'c' for key in cluster.network.sent))
        second = await ask(client, 'POST', '/', ['memory://c'])
        assert second.status == 409
        assert 'retry later' in str(second.error)
        assert (await first).status == 502, 'c did not reply'
        cluster.network.remove(fault)
        await cluster['c'].solo()
        before = [raft_state_of(cluster[name]) for name in 'ac']
        assert (await ask(client, 'POST', '/', ['memory://c'])).status == 409
        assert raft_state_of(cluster['a'])[:3] == before[0][:3]  # its log may have grown
        assert raft_state_of(cluster['c']) == before[1]


async def test_request_for_another_cluster_is_421() -> None:
    """Every command and query to a detached node is 421, too."""
    async with NodeCluster('a', idle='b') as cluster, served(cluster['a']) as client:
        own = cluster['a'].status.cluster_id
        for path, headers in (
            ('/add?cluster=other', {}),
            ('/add', {'Consensual-Cluster': 'other'}),
        ):
            answer = await ask(client, 'POST', path, 1, headers=headers)
            assert answer.status == 421
            assert f"cluster 'other', but this node is in {own}" in str(answer.error)
        assert (await ask(client, 'POST', f'/add?cluster={own}', 1)).status == 200
        async with served(cluster['b']) as other:
            assert (await ask(other, 'POST', '/add', 1)).status == 421
            assert (await ask(other, 'POST', '/entries')).status == 421
        assert cluster.ledgers['a'].entries == [1]


@pytest.mark.parametrize('query', ['only_node=', 'only_node', 'only_node=&cluster='])
async def test_empty_only_node_is_400(query: str) -> None:
    """A script with an unset variable must not detach whichever node a load balancer picks."""
    async with NodeCluster('a') as cluster, served(cluster['a']) as client:
        answer = await ask(client, 'DELETE', f'/?self=true&{query}')
        assert (answer.status, cluster['a'].status.role) == (400, 'leader')
        assert 'only_node' in str(answer.error)


@pytest.mark.more
async def test_request_without_a_leader_is_503_with_retry_after() -> None:
    """The request was not done, so the client can safely repeat it."""
    async with NodeCluster('abc') as cluster, served(cluster['b']) as client:
        cluster.network.cut_off(*'abc')
        await cluster.until(lambda: cluster['b'].status.leader is None)
        for method, path, body in (
            ('POST', '/add?timeout=0.1', 1),
            ('POST', '/entries?timeout=0.1', None),
            ('POST', '/?timeout=0.1', ['memory://d']),
            ('DELETE', '/?timeout=0.1', ['memory://c']),
            ('POST', '/leadership?timeout=5', None),
        ):
            answer = await ask(client, method, path, body)
            assert answer.status == 503, (path, answer)
            assert answer.headers['Retry-After'] == '1'
        with_header = await ask(client, 'POST', '/add', 1, headers={'Request-Timeout': '0.1'})
        assert with_header.status == 503
        assert '0.1 s' in str(with_header.error)


@pytest.mark.more
async def test_unknown_outcome_is_504() -> None:
    """The leader may have received the command, but its reply was lost."""
    async with NodeCluster('ab') as cluster, served(cluster['b']) as client:
        await cluster['b'].execute('add', 0)  # opens the session that b uses for its commands
        cluster.network.add(swallow_reply, sender='b', receiver='a')
        cluster.network.add(hang, sender='a', receiver='b')
        answer = await ask(client, 'POST', '/add?timeout=0.1', 1)
        assert answer.status == 504
        assert 'may be applied later, or may never be applied' in str(answer.error)


async def test_query_is_cancelled_after_its_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr('consensual.http.rest.routes.QUERY_GRACE', 0.05)
    is_cancelled = asyncio.Event()

    class SlowQuery(KeyValueStore):
        def __init__(self) -> None:
            super().__init__()
            self.queries = {'wait': self.wait}

        async def wait(self, _: Any) -> None:
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                is_cancelled.set()

    async with (
        NodeCluster('a', state_machine=SlowQuery()) as cluster,
        served(cluster['a']) as client,
    ):
        assert (await ask(client, 'POST', '/wait?timeout=0.05')).status == 504
        assert is_cancelled.is_set()


async def test_stopped_node_is_503_but_healthy() -> None:
    """The node has not failed, and can be started again."""
    async with NodeCluster('a') as cluster, served(cluster['a']) as client:
        await cluster['a'].stop()
        for method, path in (
            ('POST', '/add'),
            ('POST', '/'),
            ('GET', '/events'),
            ('GET', '/ready'),
        ):
            assert (await ask(client, method, path)).status == 503
        assert (await ask(client, 'GET', '/status')).result['role'] == 'detached'
        assert (await ask(client, 'GET', '/health')).status == 200
