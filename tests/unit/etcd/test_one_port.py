"""A receiver serves gRPC and HTTP on one port, with one TLS context and one set of limits."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import grpc
import pytest
import trustme
from aiohttp import ClientSession
from grpc import aio
from yarl import URL

from consensual.http import InsecureAddress, Receiver, Sender
from consensual.machines import KeyValueStore
from consensual.raft import Node
from consensual.testing.free_ports import free_url
from consensual.tls import TLS
from tests.support.etcd.grpc_connection import OPTIONS, GrpcClient
from tests.support.etcd.requests import A, B
from tests.unit.etcd.raw_port import PREFACE, until_closed

pytestmark = pytest.mark.asyncio


@asynccontextmanager
async def receiving(url: URL, **options: Any) -> AsyncIterator[Receiver]:
    node = Node.from_url(url, sender=Sender(url), state_machine=KeyValueStore())
    async with node, Receiver(node, grpc=True, **options) as receiver:
        assert await node.solo() is None
        yield receiver


async def by_grpc(url: URL, path: str, body: Any = None) -> Any:
    async with aio.insecure_channel(url.authority, OPTIONS) as channel:
        return await GrpcClient(channel).ask(path, body)


def issue(folder: Path) -> tuple[TLS, bytes, bytes]:
    """Return files for mutual TLS, the CA's certificate, and the key with its certificate."""
    authority = trustme.CA()
    pem = authority.issue_cert('127.0.0.1').private_key_and_cert_chain_pem
    authority.cert_pem.write_to_path(folder / 'ca')
    pem.write_to_path(folder / 'pem')
    tls = TLS(folder / 'pem', folder / 'pem', folder / 'ca')
    return tls, authority.cert_pem.bytes(), pem.bytes()


async def test_json_reads_what_grpc_has_written_at_the_same_address() -> None:
    url = free_url()
    async with receiving(url), ClientSession() as session:
        assert await by_grpc(url, 'kv/put', {'key': A, 'value': B}) == {}
        async with session.post(url / 'v3/kv/range', json={'key': A}) as response:
            assert (await response.json())['kvs'][0]['value'] == B
        (member,) = (await by_grpc(url, 'cluster/member/list'))['members']
        assert member['clientURLs'] == [f'http://{url.authority}']


async def test_further_address_has_only_the_api_of_etcd() -> None:
    """It may be reachable by hosts that the node's own address is not, without a peer token."""
    url, further = free_url(), free_url()
    async with receiving(url) as receiver, ClientSession() as session:
        await receiver.listen_for_etcd('127.0.0.1', further.port)

        async def status(base: URL, path: str) -> int:
            async with session.get(base / path) as response:
                return response.status

        for path in 'version', 'health', 'metrics':
            assert await status(further, path) == 200
        for path in 'raft', 'status':
            assert await status(further, path) == 404 != await status(url, path)
        (member,) = (await by_grpc(further, 'cluster/member/list'))['members']
        assert member['clientURLs'] == [f'http://{further.authority}']
    assert (await by_grpc(further, 'kv/put', {'key': A}))[0] == 'UNAVAILABLE'


@pytest.mark.parametrize('fails', [False, True])
async def test_second_further_address_does_not_change_what_the_others_serve(fails: bool) -> None:
    url, first = free_url(), free_url()
    second = url if fails else free_url()
    async with receiving(url) as receiver, ClientSession() as session:
        await receiver.listen_for_etcd('127.0.0.1', first.port)
        with pytest.raises(OSError) if fails else nullcontext():  # noqa: PT011
            await receiver.listen_for_etcd('127.0.0.1', second.port)
        for base in first, second, url:
            for path in 'raft', 'status':
                async with session.get(base / path) as response:
                    assert (response.status == 404) == (base != url)


async def test_unprotected_further_address_on_the_network_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The test lets the loopback address count as a network."""
    async with receiving(free_url()) as receiver:
        monkeypatch.setattr('consensual._net.exposure.is_loopback', lambda _: False)
        with pytest.raises(InsecureAddress, match='insecure=True'):
            await receiver.listen_for_etcd('127.0.0.1', free_url().port)


async def test_mutual_tls_holds_for_grpc_and_browsers_stay_with_http_1(tmp_path: Path) -> None:
    tls, authority, pem = issue(tmp_path)
    url = free_url().with_scheme('https')

    async def put(*identity: bytes) -> Any:
        credentials = grpc.ssl_channel_credentials(authority, *identity)
        async with aio.secure_channel(url.authority, credentials, OPTIONS) as channel:
            return await GrpcClient(channel).ask('kv/put', {'key': A, 'value': B})

    browser: ssl.SSLContext = tls.client_context()
    browser.set_alpn_protocols(['h2', 'http/1.1'])
    async with receiving(url, ssl=tls):
        assert await put(pem, pem) == {}
        assert (await put())[0] == 'UNAVAILABLE'
        assert (await by_grpc(url, 'kv/put', {'key': A}))[0] == 'UNAVAILABLE'
        _, writer = await asyncio.open_connection(url.host, url.port, ssl=browser)
        assert writer.get_extra_info('ssl_object').selected_alpn_protocol() == 'http/1.1'
        writer.transport.abort()


@pytest.mark.parametrize('has_grpc', [False, True])
async def test_given_context_offers_http_2_only_with_grpc(has_grpc: bool, tmp_path: Path) -> None:
    tls, _, _ = issue(tmp_path)
    url, client = free_url('https'), tls.client_context()
    client.set_alpn_protocols(['h2'])
    node = Node.from_url(url, sender=Sender(url), state_machine=KeyValueStore())
    async with node, Receiver(node, grpc=has_grpc, ssl=tls.server_context()):
        _, writer = await asyncio.open_connection(url.host, url.port, ssl=client)
        protocol = writer.get_extra_info('ssl_object').selected_alpn_protocol()
        writer.transport.abort()
    assert protocol == ('h2' if has_grpc else None)


@pytest.mark.more
async def test_members_ask_each_other_for_their_further_ports_over_tls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr('consensual.etcd.grpc.members.TIMEOUT', 60)
    tls, authority, pem = issue(tmp_path)
    further = {free_url('https'): free_url('https') for _ in range(2)}
    a, b = (
        Node.from_url(
            url, sender=Sender(url, ssl=tls), state_machine=KeyValueStore(), election_timeout=60
        )
        for url in further
    )
    credentials = grpc.ssl_channel_credentials(authority, pem, pem)
    async with (
        Receiver(a, grpc=True, ssl=tls) as first,
        Receiver(b, grpc=True, ssl=tls) as second,
        a,
        b,
    ):
        await first.listen_for_etcd('127.0.0.1', further[a.url].port)
        await second.listen_for_etcd('127.0.0.1', further[b.url].port)
        await a.operations.solo()
        await a.operations.attach_nodes([b.url])
        async with aio.secure_channel(a.url.authority, credentials, OPTIONS) as channel:
            listed = await GrpcClient(channel).ask('cluster/member/list')
    assert {URL(member['clientURLs'][0]) for member in listed['members']} == {*further.values()}


async def test_node_without_a_store_serves_http_although_grpc_is_allowed() -> None:
    node = Node.from_url(url := free_url(), sender=Sender(url))
    async with node, Receiver(node, grpc=True), ClientSession(url) as session:
        assert (await session.get('/status')).status == 200


async def test_stopped_receiver_opens_no_further_address() -> None:
    async with receiving(free_url()) as receiver:
        await receiver.stop()
        with pytest.raises(RuntimeError, match='not serving gRPC'):
            await receiver.listen_for_etcd('127.0.0.1', free_url().port)


async def test_clients_of_both_protocols_have_one_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr('consensual._net.listener.count_descriptors', lambda: 96)
    monkeypatch.setattr('consensual._net.listener.CLIENT_SHARE', 1 / 96)
    url = free_url()
    async with receiving(url), ClientSession() as session:
        async with session.post(url / 'v3/kv/range', json={'key': A}) as response:
            assert response.status == 200
            await response.read()
        code, text = await by_grpc(url, 'kv/put', {'key': A})
        assert code == 'UNAVAILABLE'
        assert text.startswith('etcdserver: too many connections of clients are open (1)')


@pytest.mark.parametrize('start', [b'', b'PR'])
async def test_connection_that_sends_too_little_to_choose_is_closed(
    start: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr('consensual.http.receiver.IDLE_TIMEOUT', 0.01)
    url = free_url()
    async with receiving(url):
        reader, writer = await asyncio.open_connection(url.host, url.port)
        writer.write(start)
        await until_closed(reader)
        writer.close()


async def test_stop_closes_connections_of_every_kind() -> None:
    url = free_url()
    async with receiving(url):
        silent, http_2 = [await asyncio.open_connection(url.host, url.port) for _ in range(2)]
        http_2[1].write(PREFACE)
        await http_2[0].read(1)
    for reader, writer in silent, http_2:
        await until_closed(reader)
        writer.close()


async def test_further_address_reports_its_real_port() -> None:
    url = free_url()
    async with receiving(url) as receiver, ClientSession() as session:
        await receiver.listen_for_etcd('127.0.0.1', 0)
        with pytest.raises(OSError):  # noqa: PT011
            await receiver.listen_for_etcd('127.0.0.1', url.port)
        async with session.get(url.with_port(receiver.etcd.grpc_port) / 'status') as response:
            assert response.status == 404
