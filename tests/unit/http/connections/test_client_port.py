"""A port beside another transport serves clients and operators, and no peers."""

import asyncio
import ssl
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ClientConnectorError, ClientSession
from yarl import URL

from consensual import TLS, Cluster, http
from consensual.raft import MessageKind, Node, ReceiverUnavailable, communication
from consensual.raft.errors import InvalidParameters
from consensual.testing.free_ports import free_url
from tests.unit.http.other_transport import application, cluster_with_a_port

pytestmark = pytest.mark.asyncio

URLS = ['bus://a', 'bus://b', 'bus://c']
CLIENT, OPERATOR = 'for-clients', 'for-operators'


def make_cluster(peers: list[str], **options: Any) -> Cluster[Any]:
    receiver = partial(communication.Receiver, nodes={})
    sender = communication.Sender([], {})
    return Cluster(peers[0], peers=peers, data=None, sender=sender, receiver=receiver, **options)


async def ask(method: str, url: URL, token: str = '', **options: Any) -> tuple[int, Any]:
    headers = {'Authorization': f'Bearer {token}'} if token else {}
    async with (
        ClientSession(headers=headers) as session,
        session.request(method, url, **options) as response,
    ):
        return response.status, await response.json()


async def test_port_takes_no_message_of_a_peer() -> None:
    async with cluster_with_a_port(URLS) as cluster:
        sender = http.Sender(free_url())
        sender.urls = [cluster.port]
        try:
            with pytest.raises(ReceiverUnavailable, match=r'40[45]'):
                await sender.send(kind=MessageKind.APPEND_ENTRIES, message={}, url=cluster.port)
        finally:
            await sender.close()


async def test_client_stays_at_the_port_although_the_leader_has_an_http_url() -> None:
    requests: list[str] = []
    async with (
        application(requests) as leader,
        cluster_with_a_port([leader, str(free_url())], client_token=CLIENT) as cluster,
        http.Client([cluster.port], token=CLIENT, timeout=60) as client,
    ):
        for value in range(10):
            await client.execute('put', {'key': 'k', 'value': value})
        assert (await client.query('get', {'key': 'k'}))['value'] == 9
    assert requests == []


async def test_status_does_not_wait_for_a_silent_member_beyond_its_timeout() -> None:
    """Without that limit, the node would wait for two minutes."""
    may_reply = asyncio.Event()

    class Silent:
        async def receive(self, **message: Any) -> Any:
            await may_reply.wait()
            return await cluster.nodes[2].receive(**message)

    async with cluster_with_a_port(URLS) as cluster:
        cluster.network['c'] = Silent()
        try:
            async with asyncio.timeout(30):
                _, body = await ask('GET', cluster.port / 'status' % 'members=true&timeout=0.05')
        finally:
            may_reply.set()
    silent = body['result']['members'][2]
    assert (silent['error'], silent['via']) == ('b has asked c: no reply', 'b')


async def test_status_does_not_start_a_stopped_node() -> None:
    async with cluster_with_a_port(URLS) as cluster:
        await cluster.nodes[1].stop()
        _, body = await ask('GET', cluster.port / 'status' % 'members=true')
    assert [(it['id'], it['role']) for it in body['result']['members']] == [('b', 'detached')]


async def test_etcd_lists_a_client_url_only_for_the_node_that_is_asked() -> None:
    async with cluster_with_a_port(URLS) as cluster:
        assert (await ask('POST', cluster.port / 'v3/kv/put', json={'key': 'YQ=='}))[0] == 200
        _, listed = await ask('POST', cluster.port / 'v3/cluster/member/list')
        member = {'ID': listed['members'][2]['ID']}
        _, left = await ask('POST', cluster.port / 'v3/cluster/member/remove', json=member)
    assert [it.get('clientURLs') for it in listed['members']] == [None, [str(cluster.port)], None]
    assert left['members'] == listed['members'][:2]


async def test_etcd_lists_no_client_url_if_the_request_has_no_valid_host() -> None:
    async with cluster_with_a_port(URLS[:2], client_token=CLIENT) as cluster:
        url = cluster.port / 'v3/cluster/member/list'
        _, listed = await ask('POST', url, CLIENT, headers={'Host': ''})
    assert [it.get('clientURLs') for it in listed['members']] == [None, None]


@pytest.mark.more
async def test_grpc_asks_no_member_for_its_port() -> None:
    from grpc import aio  # noqa: PLC0415 - not in the first tier

    from tests.support.etcd.grpc_connection import OPTIONS, GrpcClient  # noqa: PLC0415

    requests: list[str] = []
    further = free_url()
    async with (
        application(requests) as leader,
        cluster_with_a_port([leader, str(free_url())], grpc=True) as cluster,
    ):
        await cluster.receiver.listen_for_etcd('127.0.0.1', further.port)
        async with aio.insecure_channel(further.authority, OPTIONS) as channel:
            listed = await GrpcClient(channel).ask('cluster/member/list', {})
            assert await GrpcClient(channel).ask('kv/put', {'key': 'YQ=='}) == {}
    assert [it.get('clientURLs') for it in listed['members']] == [None, [str(further)]]
    assert requests == []


async def test_port_of_a_cluster_is_open_from_start_to_stop_also_without_a_majority() -> None:
    port = free_url()
    tokens = {'client_token': CLIENT, 'operator_token': OPERATOR}
    cluster = make_cluster(URLS, bind=port.authority, **tokens)
    for _ in range(2):
        await cluster.start()
        try:
            statuses = [(await ask('GET', port / 'status', token))[0] for token in ('', CLIENT)]
            statuses.append((await ask('POST', port / 'snapshot', CLIENT))[0])
        finally:
            await cluster.stop()
        assert statuses == [401, 200, 403]
    with pytest.raises(ClientConnectorError):
        await ask('GET', port / 'health')


async def test_transport_is_stopped_if_the_port_cannot_be_opened() -> None:
    bind = free_url().authority
    network: dict[str, Any] = {}
    receiver = partial(communication.Receiver, nodes=network)
    sender = communication.Sender([], network)
    late = Cluster(URLS[0], peers=URLS, data=None, sender=sender, receiver=receiver, bind=bind)
    async with make_cluster(URLS[:1], bind=bind):
        with pytest.raises(OSError, match='another node of this process'):
            await late.start()
    assert network == {}


@pytest.mark.more
async def test_tls_protects_the_port_and_need_not_suit_peers(tmp_path: Path) -> None:
    """The clients have another CA than the port, and its certificate lacks the node's host."""
    import trustme  # noqa: PLC0415 - not in the first tier

    servers, clients = trustme.CA(), trustme.CA()
    issued = servers.issue_cert('127.0.0.1')
    issued.cert_chain_pems[0].write_to_path(tmp_path / 'port.pem')
    issued.private_key_pem.write_to_path(tmp_path / 'port.key')
    clients.cert_pem.write_to_path(tmp_path / 'ca.pem')
    tls = TLS(tmp_path / 'port.pem', tmp_path / 'port.key', tmp_path / 'ca.pem')
    context = ssl.create_default_context()
    servers.configure_trust(context)
    clients.issue_cert('127.0.0.1').configure_cert(context)
    port = free_url().with_scheme('https')
    async with make_cluster(URLS[:1], bind=port.authority, tls=tls):
        status, body = await ask('GET', port / 'status', ssl=context)
    kinds = [problem['kind'] for problem in body['result']['problems']]
    assert (status, 'certificate' in kinds) == (200, False)


async def test_network_address_needs_a_client_token_and_no_other() -> None:
    everywhere = '0.0.0.0:1'  # the clusters are never started
    make_cluster(URLS, bind=everywhere, client_token=CLIENT)
    with pytest.raises(http.InsecureAddress, match='client_token='):
        make_cluster(URLS, bind=everywhere)
    with pytest.raises(InvalidParameters, match='ignore token'):
        make_cluster(URLS, bind=everywhere, client_token=CLIENT, token=CLIENT)


async def test_receiver_refuses_a_peer_token_and_the_address_of_the_transport() -> None:
    node = Node.from_url(free_url(), sender=communication.Sender([], {}))
    with pytest.raises(InvalidParameters, match='peer_token protects nothing'):
        http.Receiver(node, accepts_peers=False, peer_token=CLIENT)
    with pytest.raises(InvalidParameters, match='host and port'):
        await http.Receiver(node, accepts_peers=False).start()
