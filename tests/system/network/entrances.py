"""Opens each way into a node with each combination of settings, and reports who gets in.

It listens on network addresses without tokens, so `test_entrances` runs it in a network namespace.
The arguments are the namespace's address, and a directory for files.
"""

import asyncio
import json
import logging
import ssl
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from itertools import count, product
from pathlib import Path
from typing import Any

import trustme
from aiohttp import ClientError, ClientSession, web
from yarl import URL

from consensual import TLS, Cluster
from consensual._net.upgrade import UPGRADE
from consensual.cli.config import Config, Secrets
from consensual.cli.serve.main import serve
from consensual.cli.text_input import ConfigError
from consensual.http import Access, InsecureAddress, Receiver, Rest, Sender
from consensual.http.client.server import ClientServer
from consensual.http.peer.handshake import NODE_HEADER
from consensual.machines import KeyValueStore
from consensual.raft import Node, communication
from tests.support.waiting import until

LOOPBACK = '127.0.0.1'
SECRET = 'f3a9c1d2' * 4

TOKENS = 'none', 'peer', 'client', 'operator', 'peer client', 'peer operator'
SECURITY = 'plain', 'TLS', 'mutual TLS', 'insecure'

REQUESTS = (
    ('GET', '/status', {}),
    ('GET', '/page/state', {}),
    ('POST', '/snapshot', {}),
    ('POST', '/v3/auth/status', {}),
    ('GET', '/client', UPGRADE),
    ('GET', '/raft', {**UPGRADE, NODE_HEADER: f'http://{LOOPBACK}:1'}),
)
"""A request of a client, the dashboard, an operator, etcd's API, a `Client`, and another node."""

_ports = count(10_000)  # nothing else runs in the namespace


@dataclass(frozen=True)
class Setup:
    """One combination of settings, with the address of the way in."""

    tokens: str
    security: str
    address: URL
    folder: Path

    def token(self, kind: str) -> str | None:
        return f'{kind}-{SECRET}' if kind in self.tokens else None

    @property
    def tls(self) -> TLS | None:
        if 'TLS' not in self.security:
            return None
        files = (self.folder / name for name in ('node.pem', 'node.key', 'ca.pem'))
        return TLS(*files, mutual=self.security == 'mutual TLS')

    @property
    def bind(self) -> str:
        return f'{self.address.host}:{self.address.port}'

    @property
    def client_tokens(self) -> dict[str, Any]:
        return {'client_token': self.token('client'), 'operator_token': self.token('operator')}

    def make_local_url(self) -> URL:
        return self.address.with_host(LOOPBACK).with_port(next(_ports))

    def make_receiver(self, node: Node, **options: Any) -> Receiver:
        options.setdefault('peer_token', self.token('peer'))
        is_insecure = self.security == 'insecure'
        return Receiver(node, ssl=self.tls, insecure=is_insecure, **self.client_tokens, **options)


def make_node(url: URL) -> Node:
    return Node.from_url(url, sender=Sender(url), state_machine=KeyValueStore(), peers=[url])


@asynccontextmanager
async def receiver(setup: Setup) -> AsyncIterator[None]:
    node = make_node(setup.address)
    async with setup.make_receiver(node), node:
        yield


@asynccontextmanager
async def client_port(setup: Setup) -> AsyncIterator[None]:
    node = make_node(setup.make_local_url())
    address = {'host': setup.address.host, 'port': setup.address.port}
    async with setup.make_receiver(node, accepts_peers=False, peer_token=None, **address), node:
        yield


@asynccontextmanager
async def etcd_address(setup: Setup) -> AsyncIterator[None]:
    node = make_node(setup.make_local_url())
    async with setup.make_receiver(node, grpc=True) as main, node:
        await main.listen_for_etcd(setup.address.host, setup.address.port)
        yield


@asynccontextmanager
async def application(setup: Setup, app: web.Application, tls: TLS | None) -> AsyncIterator[None]:
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    try:
        context = None if tls is None else tls.server_context()
        await web.TCPSite(
            runner, setup.address.host, setup.address.port, ssl_context=context
        ).start()
        yield
    finally:
        await runner.cleanup()


@asynccontextmanager
async def installed_receiver(setup: Setup, *, verifies: bool = True) -> AsyncIterator[None]:
    """verifies: False for an application whose server asks for no certificates."""
    node = make_node(setup.make_local_url())
    app = web.Application()
    setup.make_receiver(node).install(app)
    tls = setup.tls
    if tls is not None and not verifies:
        tls = TLS(tls.certificate, tls.key)
    async with application(setup, app, tls), node:
        yield


@asynccontextmanager
async def installed_routes(kind: type[Rest | ClientServer], setup: Setup) -> AsyncIterator[None]:
    node = make_node(setup.make_local_url())
    app = web.Application()
    access = Access(hosts=None, insecure=setup.security == 'insecure', **setup.client_tokens)
    kind(node, access).install(app)
    async with application(setup, app, setup.tls), node:
        yield


def cluster(setup: Setup) -> Cluster[Any]:
    url = setup.address
    token = setup.token('peer')
    return Cluster(url, peers=[url], data=None, tls=setup.tls, token=token, **setup.client_tokens)


def cluster_with_own_transport(setup: Setup) -> Cluster[Any]:
    url = URL('pipe://a')
    nodes: dict[str, Any] = {}
    return Cluster(
        url,
        peers=[url],
        data=None,
        sender=communication.Sender([url], nodes),
        receiver=lambda node: communication.Receiver(node, nodes),
        bind=setup.bind,
        tls=setup.tls,
        **setup.client_tokens,
    )


async def is_listening(address: URL) -> bool:
    try:
        _, writer = await asyncio.open_connection(address.host, address.port)
    except ConnectionRefusedError:
        return False
    writer.close()
    return True


@asynccontextmanager
async def server(setup: Setup, *, is_for_etcd: bool = False) -> AsyncIterator[None]:
    url = setup.make_local_url() if is_for_etcd else setup.address
    options: dict[str, Any] = {'grpc': setup.bind if is_for_etcd else None}
    if (tls := setup.tls) is not None:
        options |= {'tls_cert': tls.certificate, 'tls_key': tls.key, 'tls_ca': tls.authority}
        options |= {'tls_mutual': tls.mutual}
    data = setup.folder / str(url.port)
    config = Config(url, data, peers=(url,), insecure=setup.security == 'insecure', **options)
    secrets = Secrets(setup.token('client'), setup.token('operator'), setup.token('peer'))
    serving = asyncio.create_task(serve(config, secrets, KeyValueStore()))
    listening = asyncio.create_task(until(partial(is_listening, setup.address)))
    try:
        done, _ = await asyncio.wait([serving, listening], return_when=asyncio.FIRST_COMPLETED)
        done.pop().result()
        yield
    finally:
        serving.cancel()
        listening.cancel()
        await asyncio.gather(serving, listening, return_exceptions=True)


Way = Callable[[Setup], AbstractAsyncContextManager[Any]]

WAYS: dict[str, Way] = {
    'Receiver': receiver,
    'Receiver(accepts_peers=False)': client_port,
    'Receiver.listen_for_etcd': etcd_address,
    'Receiver.install': installed_receiver,
    'Receiver.install, no certificates asked': partial(installed_receiver, verifies=False),
    'Rest.install': partial(installed_routes, Rest),
    'ClientServer.install': partial(installed_routes, ClientServer),
    'Cluster': cluster,
    'Cluster(sender, bind)': cluster_with_own_transport,
    'serve': server,
    'serve --grpc': partial(server, is_for_etcd=True),
}


async def gets_in(setup: Setup, context: ssl.SSLContext, token: str | None) -> bool:
    """Return whether any of the `REQUESTS` is served."""
    credentials = {} if token is None else {'Authorization': f'Bearer {token}'}
    async with ClientSession(setup.address, headers=credentials) as session:
        for method, path, headers in REQUESTS:
            try:
                async with session.request(method, path, headers=headers, ssl=context) as response:
                    if response.status in (101, 200):
                        return True
            except ClientError:  # the TLS handshake has failed
                return False
    return False


async def try_out(way: Way, setup: Setup, stranger: ssl.SSLContext, owner: ssl.SSLContext) -> str:
    """Return one of the outcomes that `test_entrances` explains."""
    try:
        async with way(setup):
            if await gets_in(setup, stranger, None):
                return 'open'
            token = setup.token('operator') or setup.token('client') or setup.token('peer')
            return 'guarded' if await gets_in(setup, owner, token) else 'closed'
    except (InsecureAddress, ConfigError) as error:
        if 'anyone who can reach' not in str(error):
            raise
        return 'refused'


async def main(network_address: str, folder: Path) -> None:
    authority = trustme.CA()
    issued = authority.issue_cert(LOOPBACK, network_address)
    issued.cert_chain_pems[0].write_to_path(folder / 'node.pem')
    issued.private_key_pem.write_to_path(folder / 'node.key')
    authority.cert_pem.write_to_path(folder / 'ca.pem')
    stranger = ssl.create_default_context(cafile=folder / 'ca.pem')
    owner = TLS(folder / 'node.pem', folder / 'node.key', folder / 'ca.pem').client_context()

    async def try_both_addresses(way: Way, tokens: str, security: str) -> str:
        outcomes = []
        for host in LOOPBACK, network_address:
            scheme = 'https' if 'TLS' in security else 'http'
            address = URL.build(scheme=scheme, host=host, port=next(_ports))
            setup = Setup(tokens, security, address, folder)
            outcomes.append(await try_out(way, setup, stranger, owner))
        return ' '.join(outcomes)

    rows = []
    for (name, way), security in product(WAYS.items(), SECURITY):
        if security == 'insecure' and name.startswith('Cluster'):  # it has no such option
            continue
        outcomes = await asyncio.gather(*(try_both_addresses(way, it, security) for it in TOKENS))
        rows.append([name, security, outcomes])
    json.dump(rows, sys.stdout)


if __name__ == '__main__':
    logging.disable(logging.CRITICAL)
    asyncio.run(main(sys.argv[1], Path(sys.argv[2])))
