"""`kv watch` outlasts the failure of a node, and ends with one line if it cannot continue."""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from yarl import URL

from consensual import __version__
from consensual.cli import kv
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import Output, cluster_served, consensual

pytestmark = pytest.mark.asyncio

OK, KILLED = 200, 0


@pytest.fixture(autouse=True)
def _retry_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kv, 'WATCH_RETRY_DELAY', 0.001)


@asynccontextmanager
async def scripted(*statuses: int, clusters: Sequence[str] = ('first',)) -> AsyncIterator[URL]:
    """Serve a node that seems healthy, and answers polls with these statuses. The last repeats.

    clusters: the ids that `GET /status` returns in turn. The last cluster serves the polls.
    """
    cluster_ids = iter(clusters)
    remaining = iter(statuses)

    async def respond(request: web.Request) -> web.Response:
        if request.path == '/health':
            return web.json_response({'error': None, 'result': 'up'})
        if request.path == '/status':
            fields = {'version': __version__, 'cluster_id': next(cluster_ids, clusters[-1])}
            return web.json_response({'error': None, 'result': fields})
        if request.query.get('cluster', clusters[-1]) != clusters[-1]:
            return web.json_response({'error': 'in another cluster', 'result': None}, status=421)
        revision = (await request.json())['since'] + 1
        status = next(remaining, statuses[-1])
        if status == KILLED:
            request.transport.abort()
            return web.Response()
        result = {'changes': [{'key': 'a', 'version': revision}], 'revision': revision}
        return web.json_response({'error': 'refused', 'result': result}, status=status)

    app = web.Application()
    app.router.add_route('*', '/{path:.*}', respond)
    async with TestServer(app) as server:
        yield server.make_url('/')


async def watch(*urls: object, timeout: float = 30) -> int:
    nodes = [word for url in urls for word in ('--node', url)]
    return await consensual('kv', 'watch', '--since', 1, '--limit', 3, '--timeout', timeout, *nodes)


@pytest.mark.parametrize('script', [(OK, KILLED), (OK, 503), (OK, 421), (KILLED,)], ids=str)
async def test_watch_continues_on_another_node_without_a_gap(
    script: tuple[int, ...], capsys: Output
) -> None:
    async with scripted(*script) as first, scripted(OK) as second:
        assert await watch(first, second) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [json.loads(line)['version'] for line in lines] == [2, 3, 4]


async def test_watch_waits_for_its_only_node() -> None:
    async with scripted(OK, KILLED, 503, 503, OK) as url:
        assert await watch(url) == 0


async def test_each_node_is_tried_even_after_the_timeout() -> None:
    async with scripted(503) as first, scripted(503) as second, scripted(OK) as third:
        assert await watch(first, second, third, timeout=0.0001) == 0


async def test_watch_without_a_node_ends_and_claims_no_change(capsys: Output) -> None:
    async with scripted(OK, KILLED) as url:
        assert await watch(url, timeout=0.01) == 3
    [line] = capsys.readouterr().err.splitlines()
    assert '--since 2' in line
    assert 'applied' not in line


async def test_watch_ends_if_its_cluster_is_replaced(capsys: Output) -> None:
    async with scripted(OK, clusters=['old', 'new']) as url:
        assert await watch(url, timeout=0.01) == 1
    out, err = capsys.readouterr()
    assert out == ''
    assert '--since' not in err


async def test_wrong_address_is_reported_without_a_retry(capsys: Output) -> None:
    assert await watch(free_url()) == 3
    assert 'is a node running there?' in capsys.readouterr().err


async def test_permanent_error_is_not_retried() -> None:
    async with scripted(OK, 503, 403, OK) as url:
        assert await watch(url) == 5


async def test_unavailable_revision_is_reported_in_one_line(capsys: Output) -> None:
    async with cluster_served(1) as (node,):
        assert await consensual('kv', 'watch', '--since', 10**15, '--node', node.url) == 1
    [line] = capsys.readouterr().err.splitlines()
    assert 'not available' in line
