"""Counts the locks that clients with one address lose while a node is frozen.

python -m tests.system.network.balancer failover    # nginx before three nodes; the leader
python -m tests.system.network.balancer stall       # one server with TLS, for 4 s
"""

import argparse
import asyncio
import shutil
import signal
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from getpass import getuser
from pathlib import Path
from tempfile import TemporaryDirectory

import trustme
from yarl import URL

from consensual import Client, ConsensualError
from consensual.testing.free_ports import free_url
from tests.support.http.raw_connections import tcp_connection_to
from tests.support.pages import fragment
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.program import Program, killed_at_the_end

NGINX = shutil.which('nginx') or shutil.which('/usr/sbin/nginx')

SETTINGS = """
daemon off; master_process off; user {user}; pid nginx.pid; error_log stderr error;
events {{ worker_connections 1000; }}
http {{
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    upstream nodes {{ {servers} }}
    server {{ listen {address}; location / {{ proxy_pass http://nodes; {lines} }} }}
}}
"""

STALL = 4.0
"""Seconds for which the single server is frozen."""


@asynccontextmanager
async def balancer(folder: Path, nodes: Sequence[URL]) -> AsyncIterator[URL]:
    """Run nginx with the settings of the manual; yield its URL. It uses the nodes in turn."""
    url, settings = free_url(), folder / 'nginx.conf'
    servers = ' '.join(f'server {node.authority};' for node in nodes)
    lines = fragment('operations/security', 'proxy_')
    text = SETTINGS.format(user=getuser(), servers=servers, address=url.authority, lines=lines)
    settings.write_text(text)
    nginx = Program([NGINX, '-p', folder, '-c', settings, '-e', 'stderr'])

    async def listens() -> bool:
        try:
            async with tcp_connection_to(url):
                return True
        except OSError:
            return False

    async with killed_at_the_end(nginx, timeout=None):
        await nginx.start()
        await wait_until(listens, 60)
        yield url


async def count_lost_locks(
    clients: Sequence[Client], ttl: float, disturb: Callable[[], Awaitable[None]], seconds: float
) -> int:
    """Let each client hold a lock during `disturb`; return how many have lost it.

    seconds: how long they hold it afterwards. A call then shows that they are connected again.
    """
    holders = []
    is_over = asyncio.Event()

    async def hold(number: int, client: Client) -> bool:
        try:
            async with client.lock(f'job {number}', ttl=ttl):
                holders.append(number)
                await is_over.wait()
                await client.query('get', {'key': 'any'}, timeout=ttl)
        except ConsensualError:
            return False
        return True

    async with asyncio.TaskGroup() as group:
        tasks = []
        for client in clients:  # one by one, so that their renewals are not all at the same time
            tasks.append(group.create_task(hold(len(tasks), client)))
            await wait_until(lambda: len(holders) == len(tasks), 60)
        await disturb()
        await asyncio.sleep(seconds)
        is_over.set()
    return sum(not task.result() for task in tasks)


async def fail_over(
    folder: Path, count: int, *, ttl: float, seconds: float, wrapper: Sequence[str] = ()
) -> int:
    """Freeze the leader of three nodes behind nginx for good; return the number of lost locks."""
    urls = free_urls(3)
    nodes = [Process(url, folder / str(url.port), wrapper=wrapper) for url in urls]
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(started_cluster(nodes))
        url = await stack.enter_async_context(balancer(folder, urls))
        clients = [await stack.enter_async_context(Client([url], timeout=30)) for _ in range(count)]

        async def freeze() -> None:
            (await cluster.leader()).signal(signal.SIGSTOP)

        return await count_lost_locks(clients, ttl, freeze, seconds)


async def stall(folder: Path, count: int, wrapper: Sequence[str]) -> int:
    """Freeze a single server with TLS for a while; return the number of lost locks."""
    authority, context = trustme.CA(), ssl.create_default_context()
    authority.configure_trust(context)
    certificate = authority.issue_cert('127.0.0.1')
    certificate.cert_chain_pems[0].write_to_path(folder / 'node.crt')
    certificate.private_key_pem.write_to_path(folder / 'node.key')
    flags = ['--tls-cert', folder / 'node.crt', '--tls-key', folder / 'node.key']
    node = Process(free_url('https'), folder / 'data', wrapper=wrapper, flags=flags)

    async def freeze() -> None:
        node.signal(signal.SIGSTOP)
        await asyncio.sleep(STALL)
        node.signal(signal.SIGCONT)

    async with killed_at_the_end(node, timeout=None), AsyncExitStack() as stack:
        await node.start('--solo')
        clients = [
            await stack.enter_async_context(Client([node.url], ssl=context, timeout=30))
            for _ in range(count)
        ]
        return await count_lost_locks(clients, 10, freeze, 12)


def main() -> None:
    parser = argparse.ArgumentParser(prog='python -m tests.system.network.balancer')
    parser.add_argument('scenario', choices=['failover', 'stall'])
    parser.add_argument('--nodes', metavar='CHECKOUT', help='run the nodes of another release')
    options = parser.parse_args()
    wrapper = ['env', '-C', options.nodes] if options.nodes else []
    with TemporaryDirectory() as name:
        if options.scenario == 'failover':
            count = 60
            run = fail_over(Path(name), count, ttl=10, seconds=15, wrapper=wrapper)
        else:
            count = 200
            run = stall(Path(name), count, wrapper)
        print(f'{asyncio.run(run)} of {count} clients lost their lock')  # noqa: T201


if __name__ == '__main__':
    main()
