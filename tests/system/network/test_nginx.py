"""A node behind nginx: the dashboard's login, and gRPC on connections that nginx uses again."""

import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from getpass import getuser
from pathlib import Path

import pytest
from aiohttp import ClientSession, CookieJar
from grpc import StatusCode, aio
from yarl import URL

from consensual.testing.free_ports import free_url
from tests.integration.processes.program import Program, killed_at_the_end
from tests.support.cluster import Cluster
from tests.support.pages import fragment
from tests.support.waiting import until
from tests.system.etcd.grpc_connection import OPTIONS, GrpcClient
from tests.unit.etcd.served import served_store
from tests.unit.http.raw_connections import tcp_connection_to
from tests.unit.http.serving import Guarded, served

NGINX = shutil.which('nginx') or shutil.which('/usr/sbin/nginx')

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(NGINX is None, reason='nginx is not installed'),
]

SETTINGS = """
daemon off; master_process off; user {user}; pid nginx.pid; error_log stderr error;
events {{}}
http {{
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    upstream node {{ server 127.0.0.1:{port}; keepalive 4; }}
    server {{ listen {address}; location / {{ {location} }} }}
}}
"""

FROM_THE_MANUAL = fragment('operations/security', 'proxy_')


@asynccontextmanager
async def proxy(folder: Path, port: int, location: str, protocol: str = '') -> AsyncIterator[URL]:
    """Run nginx in front of a port; yield its URL. It must log no error."""
    url, settings = free_url(), folder / 'nginx.conf'
    address = f'127.0.0.1:{url.port} {protocol}'
    text = SETTINGS.format(user=getuser(), port=port, address=address, location=location)
    settings.write_text(text)
    nginx = Program([NGINX, '-p', folder, '-c', settings, '-e', 'stderr'])

    async def listens() -> bool:
        try:
            async with tcp_connection_to(url):
                return True
        except OSError:
            return False

    async with killed_at_the_end(nginx):
        await nginx.start()
        await until(listens)
        yield url
    assert [line for line in nginx.log if '[error]' in line] == []


@pytest.mark.parametrize(
    ('lines', 'headers'),
    [(FROM_THE_MANUAL, {}), ('', {'Sec-Fetch-Site': 'same-origin'})],
    ids=['nginx passes on the host', 'the browser vouches for the origin'],
)
async def test_dashboard_logs_in_but_other_sites_do_not(
    lines: str, headers: dict[str, str], tmp_path: Path
) -> None:
    async with (
        Cluster('a') as cluster,
        served(cluster['a'], access=Guarded()) as node,
        proxy(tmp_path, node.port, f'proxy_pass http://node; {lines}') as url,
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
        proxy(tmp_path, node.port, 'grpc_pass grpc://node;', 'http2') as url,
        aio.insecure_channel(url.authority, OPTIONS) as channel,
    ):
        for _ in range(120):
            refused = channel.unary_unary('/etcdserverpb.Auth/UserList')(b'')
            assert await refused.code() == StatusCode.UNIMPLEMENTED
            assert await GrpcClient(channel).ask('kv/put', {'key': 'YQ=='}) == {}
