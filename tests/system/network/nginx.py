"""Runs nginx in front of some ports."""

import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from getpass import getuser
from pathlib import Path

from yarl import URL

from consensual.testing.free_ports import free_url
from tests.support.http.raw_connections import tcp_connection_to
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.waiting import until

NGINX = shutil.which('nginx') or shutil.which('/usr/sbin/nginx')

SETTINGS = """
daemon off; master_process off; user {user}; pid nginx.pid; error_log stderr error;
events {{}}
http {{
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    upstream node {{ {servers} keepalive 4; }}
    server {{ listen {address}; {tls} location / {{ {location} }} }}
}}
"""


@asynccontextmanager
async def proxy(
    folder: Path,
    ports: list[int],
    location: str,
    protocol: str = '',
    *,
    certificate: Path | None = None,
) -> AsyncIterator[URL]:
    """Run nginx in front of ports, used in turn; yield its URL. It must log no error.

    certificate: a file with a key and its certificate, with which nginx terminates TLS.
    """
    url, settings = free_url(), folder / 'nginx.conf'
    address = f'127.0.0.1:{url.port} {protocol}'
    tls = ''
    if certificate is not None:
        address += ' ssl'
        tls = f'ssl_certificate {certificate}; ssl_certificate_key {certificate};'
    servers = ' '.join(f'server 127.0.0.1:{port};' for port in ports)
    text = SETTINGS.format(
        user=getuser(), servers=servers, address=address, tls=tls, location=location
    )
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
