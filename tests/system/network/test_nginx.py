"""A node behind nginx: the dashboard's login, and gRPC on connections that nginx uses again."""

from pathlib import Path

import pytest
from aiohttp import ClientSession, CookieJar
from grpc import StatusCode, aio

from tests.support.cluster import NodeCluster
from tests.support.etcd.grpc_connection import OPTIONS, GrpcClient
from tests.support.etcd.served import served_store
from tests.support.http.serving import Guarded, served
from tests.support.pages import fragment
from tests.system.network.nginx import NGINX, proxy

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(NGINX is None, reason='nginx is not installed'),
]

FROM_THE_MANUAL = fragment('operations/security', 'proxy_')


@pytest.mark.parametrize(
    ('lines', 'headers'),
    [(FROM_THE_MANUAL, {}), ('', {'Sec-Fetch-Site': 'same-origin'})],
    ids=['nginx passes on the host', 'the browser vouches for the origin'],
)
async def test_dashboard_logs_in_but_other_sites_do_not(
    lines: str, headers: dict[str, str], tmp_path: Path
) -> None:
    async with (
        NodeCluster('a') as cluster,
        served(cluster['a'], access=Guarded()) as node,
        proxy(tmp_path, [node.port], f'proxy_pass http://node; {lines}') as url,
        ClientSession(url, cookie_jar=CookieJar(unsafe=True)) as browser,
    ):
        token = {'Authorization': 'Bearer sesame'}
        foreign = {'Origin': 'http://127.0.0.1:1'} | dict.fromkeys(headers, 'same-site')
        for page, statuses in (foreign, (403, 401)), ({'Origin': str(url)} | headers, (200, 200)):
            async with (
                browser.post('/page/session', headers=token | page) as login,
                browser.get('/page/state', headers=headers) as state,
            ):
                assert (login.status, state.status) == statuses


async def test_valid_calls_succeed_after_refused_ones(tmp_path: Path) -> None:
    async with (
        served_store() as node,
        proxy(tmp_path, [node.port], 'grpc_pass grpc://node;', 'http2') as url,
        aio.insecure_channel(url.authority, OPTIONS) as channel,
    ):
        for _ in range(120):
            refused = channel.unary_unary('/etcdserverpb.Auth/UserList')(b'')
            assert await refused.code() == StatusCode.UNIMPLEMENTED
            assert await GrpcClient(channel).ask('kv/put', {'key': 'YQ=='}) == {}
