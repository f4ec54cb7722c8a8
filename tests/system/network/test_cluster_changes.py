"""Hosts, the size, certificates and tokens of a cluster change, and its quota is reached.

Clients behind nginx write all the time. Each step is one of docs/operations: membership.md,
rotation.md and limits.md. A host is a port of 127.0.0.1 with a directory of its own.
"""

import asyncio
import json
import shutil
import signal
import ssl
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from getpass import getuser
from itertools import count, pairwise
from pathlib import Path
from time import monotonic
from typing import Any

import pytest
import trustme

from consensual.http import Client
from consensual.raft.errors import ProcessorFailed
from consensual.testing.free_ports import free_url
from tests.support.processes.cluster import Process, wait_until
from tests.support.processes.program import Program

NGINX = shutil.which('nginx') or shutil.which('/usr/sbin/nginx')

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.long,
    pytest.mark.skipif(NGINX is None, reason='nginx is not installed'),
]

NGINX_SETTINGS = """
daemon off; master_process on; user {user}; pid nginx.pid; error_log stderr notice;
events {{}}
http {{
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    upstream nodes {{ {servers} }}
    server {{
        listen {address} ssl; ssl_certificate front.pem; ssl_certificate_key front.pem;
        location / {{
            proxy_pass https://nodes;
            proxy_http_version 1.1;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection upgrade;
            proxy_ssl_certificate operator.pem; proxy_ssl_certificate_key operator.pem;
            proxy_ssl_trusted_certificate ca.pem; proxy_ssl_verify on; proxy_ssl_name localhost;
        }}
    }}
}}
"""

KINDS = 'token', 'operator-token', 'peer-token'


def replace_file(path: Path, data: bytes) -> None:
    path.with_suffix('.new').write_bytes(data)
    path.with_suffix('.new').replace(path)


def token_of(generation: str, kind: str) -> str:
    return f'{generation}-{kind}'.ljust(32, '.')


class Site:
    """The nodes, nginx, and the files of both. The nodes use mutual TLS, so clients need nginx."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.url = folder, free_url().with_scheme('https')
        self.authority, front = trustme.CA(), trustme.CA()
        self.context = ssl.create_default_context()
        front.configure_trust(self.context)
        front.issue_cert('127.0.0.1').private_key_and_cert_chain_pem.write_to_path(
            folder / 'front.pem'
        )
        self.nodes: list[Process] = []
        self.nginx = Program([NGINX, '-p', folder, '-c', folder / 'nginx.conf', '-e', 'stderr'])
        self.programs: list[Program] = [self.nginx]
        self.expect = 3
        self.trust(self.authority)
        self.issue('operator')
        self.set_tokens('old')

    def trust(self, *authorities: trustme.CA) -> None:
        replace_file(self.folder / 'ca.pem', b''.join(it.cert_pem.bytes() for it in authorities))

    def issue(self, name: object) -> Path:
        issued = self.authority.issue_cert('127.0.0.1', 'localhost')
        path = self.folder / f'{name}.pem'
        replace_file(path, issued.private_key_and_cert_chain_pem.bytes())
        return path

    def set_tokens(self, *generations: str) -> None:
        for kind in KINDS:
            (self.folder / kind).write_text(
                ''.join(f'{token_of(it, kind)}\n' for it in generations)
            )

    def add_host(self) -> Process:
        url = free_url().with_scheme('https')
        pem = self.issue(url.port)
        flags: list[object] = [
            '--tls-cert',
            pem,
            '--tls-key',
            pem,
            '--tls-ca',
            self.folder / 'ca.pem',
        ]
        flags += ['--remove-after', '10s', '--quota', '5MB']
        for kind in KINDS:
            flags += [f'--{kind}-file', self.folder / kind]
        self.nodes.append(node := Process(url, self.folder / f'data{url.port}', flags=flags))
        self.programs.append(node)
        return node

    async def start(self, node: Process, peers: list[Process]) -> None:
        await node.start('--expect', self.expect, '--peers', *(peer.url for peer in peers))

    async def restart_each(self, peers: list[Process], voters: int) -> None:
        for node in self.nodes:
            assert await node.terminate() == 0
            await self.start(node, peers)
            await self.status('--wait', voters)

    async def retire(self, node: Process) -> None:
        self.nodes.remove(node)
        await self.update_nginx()
        assert await node.terminate() == 0
        await self.status('--wait', len(self.nodes))

    async def update_nginx(self) -> None:
        servers = ' '.join(f'server {node.url.authority} max_fails=0;' for node in self.nodes)
        text = NGINX_SETTINGS.format(user=getuser(), servers=servers, address=self.url.authority)
        (self.folder / 'nginx.conf').write_text(text)

        def count_workers() -> int:
            return sum('start worker process ' in line for line in self.nginx.log)

        before = count_workers()
        if self.nginx.is_running:
            self.nginx.signal(signal.SIGHUP)
        else:
            await self.nginx.start()
        await wait_until(lambda: count_workers() > before, 60)

    async def status(self, *options: object, expected: int = 0) -> list[str]:
        """Run `consensual status`; return the kinds of the problems."""
        pem, folder = self.folder / 'operator.pem', self.folder
        command = Program([sys.executable, '-m', 'consensual', 'status', '--json', *options])
        await command.start(
            *('--node', self.nodes[0].url, '--token-file', folder / 'operator-token'),
            *('--tls-ca', folder / 'ca.pem', '--tls-cert', pem, '--tls-key', pem, '--timeout', 90),
        )
        assert await command.ended() == expected, command.log
        return [problem['kind'] for problem in json.loads(command.log[-1])['problems']]

    def client(self, generation: str) -> Client:
        return Client([self.url], token=token_of(generation, 'token'), ssl=self.context, timeout=30)


class Load:
    """Writers of new keys. Any error but that of the quota fails the test.

    responses: for each writer, the times at which it got its responses.
    """

    def __init__(self, site: Site) -> None:
        self._site, self._numbers = site, count()
        self.acknowledged: list[str] = []
        self.refused: list[str] = []
        self.responses: list[list[float]] = []

    @asynccontextmanager
    async def running(self, generation: str) -> AsyncIterator[None]:
        is_running = True

        async def write() -> None:
            self.responses.append(times := [monotonic()])
            async with self._site.client(generation) as client:
                while is_running:
                    key = f'load/{next(self._numbers)}'
                    try:
                        await client.execute('put', {'key': key, 'value': 1})
                        self.acknowledged.append(key)
                    except ProcessorFailed as error:
                        assert 'quota' in str(error)  # noqa: PT017
                        self.refused.append(key)
                    times.append(monotonic())
                    await asyncio.sleep(0.05)  # sets the rate of the load

        async with asyncio.TaskGroup() as tasks:
            for _ in range(2):
                tasks.create_task(write())
            yield
            is_running = False


async def replace_hosts(site: Site) -> None:
    for old in [*site.nodes]:
        await site.start(site.add_host(), [node for node in site.nodes if node is not old])
        await site.status('--wait', 4)
        await site.retire(old)
    assert {*await site.status('--check', expected=1)} == {'peers'}  # their lists are out of date


async def grow_and_shrink(site: Site) -> None:
    kept, added = [*site.nodes], [site.add_host(), site.add_host()]
    site.expect = 5
    await asyncio.gather(*(site.start(node, site.nodes) for node in added))
    await site.status('--wait', 5)
    await site.update_nginx()
    site.expect = 3
    await site.restart_each(kept + added, 5)
    for node in added:
        await site.retire(node)


async def replace_certificates(site: Site) -> None:
    old, site.authority = site.authority, trustme.CA()
    site.trust(old, site.authority)
    await site.update_nginx()
    for name in 'operator', *(node.url.port for node in site.nodes):
        site.issue(name)
    await site.update_nginx()
    site.trust(site.authority)
    await site.update_nginx()
    await site.status('--wait', 3)  # new connections, with the new CA alone, and no restart


async def reach_quota(site: Site, load: Load) -> None:
    async with site.client('new') as client:
        numbers = count()
        for size in 100_000, 1000, 1:
            with pytest.raises(ProcessorFailed, match='quota'):  # noqa: PT012 - one is refused
                for _ in range(200):
                    await client.execute(
                        'put', {'key': f'fill/{next(numbers)}', 'value': 'x' * size}
                    )
        await wait_until(lambda: load.refused, 60)
        assert await site.status('--check', expected=1) == ['quota_exceeded']
        await client.execute(
            'transaction', {'success': [{'op': 'delete', 'key': 'fill/', 'end': 'fill0'}]}
        )
    written = len(load.acknowledged)
    await wait_until(lambda: len(load.acknowledged) > written + 2, 60)
    await site.status('--check')


async def keys_of_load(site: Site) -> list[str]:
    async with site.client('new') as client:
        read: Any = {'success': [{'op': 'range', 'key': 'load/', 'end': 'load0'}]}
        return [*(await client.query('read', read))['responses'][0]['records']]


async def test_no_change_loses_a_write_or_pauses_the_clients(tmp_path: Path) -> None:
    site = Site(tmp_path)
    load = Load(site)
    try:
        async with asyncio.timeout(900):
            first = [site.add_host() for _ in range(3)]
            await asyncio.gather(*(site.start(node, first) for node in first))
            await site.status('--wait', 3)
            await site.update_nginx()
            async with load.running('old'):
                await replace_hosts(site)
                await grow_and_shrink(site)
                await replace_certificates(site)
                site.set_tokens('old', 'new')
                await site.restart_each(site.nodes, 3)
            async with load.running('new'):
                for generations in ('new', 'old'), ('new',):
                    site.set_tokens(*generations)
                    await site.restart_each(site.nodes, 3)
                await reach_quota(site, load)
            stored = await keys_of_load(site)
    except BaseException:
        for program in site.programs:
            print(program, *program.log[-15:], sep='\n  ')  # noqa: T201 - shown when it fails
        raise
    finally:
        await asyncio.gather(*(program.kill_if_running() for program in site.programs))
    pause = max(end - start for times in load.responses for start, end in pairwise(times))
    print(  # noqa: T201 - shown with -s
        f'{len(load.acknowledged)} acknowledged, {len(stored)} stored, {len(load.refused)} refused '
        f'by the quota; longest pause {pause:.2f} s'
    )
    assert sorted(stored) == sorted(load.acknowledged)
    assert pause < 2
