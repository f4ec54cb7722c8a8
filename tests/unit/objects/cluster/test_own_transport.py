"""A `Cluster` runs on any transport that a `Node` runs on."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from consensual import BlockingCluster, Cluster
from consensual.collections import Counter
from consensual.raft.communication import Receiver, Sender
from consensual.raft.errors import InvalidAddress, InvalidParameters
from tests.support.files import names_in
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import output_of

URL = 'own://a'


def transport(network: dict[str, Any]) -> dict[str, Any]:
    return {'sender': Sender([], network), 'receiver': partial(Receiver, nodes=network)}


class TestInVirtualTime:
    pytestmark = in_virtual_time

    @pytest.mark.parametrize(
        'urls',
        [
            ['own://a/x', 'other://b:0/y'],
            ['https://127.0.0.1:1', 'https://127.0.0.1:2'],
            ['memory://a', 'memory://b'],
        ],
    )
    async def test_nodes_share_an_object_and_a_lock(self, urls: list[str]) -> None:
        network: dict[str, Any] = {}
        a, b = (
            Cluster(url, peers=urls, state=Counter(), data=None, **transport(network))
            for url in urls
        )
        async with AsyncExitStack() as stack:
            await asyncio.gather(*map(stack.enter_async_context, (a, b)))
            async with a.lock('x'):
                await a.state.add(2)
            assert (await b.state.add(1), {*network.values()}) == (3, {a.node, b.node})
        assert network == {}

    async def test_cluster_starts_again_after_its_receiver_has_failed_to_stop(self) -> None:
        errors = [ConnectionResetError()]

        class Fragile(Receiver):
            def stop(self) -> None:
                super().stop()
                if errors:
                    raise errors.pop()

        options = transport({}) | {'receiver': partial(Fragile, nodes={})}
        cluster = Cluster(URL, peers=[URL], state=Counter(), data=None, **options)
        with pytest.raises(ConnectionResetError):
            async with cluster:
                await cluster.state.add(1)
        async with cluster:
            assert await cluster.state.add(1) == 2


def test_async_function_as_the_receiver_is_refused() -> None:
    async def make_receiver(_):
        pytest.fail('nobody awaits it')

    options = transport({}) | {'receiver': make_receiver}
    with pytest.raises(InvalidParameters, match='not awaited'):
        Cluster('own://a', peers=['own://a'], state=Counter(), data=None, **options)


def test_nodes_that_differ_only_in_their_paths_are_refused() -> None:
    urls = ['own://a/1.sock', 'own://a/2.sock']
    with pytest.raises(InvalidAddress, match='same node'):
        Cluster(urls[0], peers=urls, state=Counter(), data=None, **transport({}))


@pytest.mark.more
def test_host_and_port_name_the_file_of_a_blocking_cluster(tmp_path: Path) -> None:
    url = 'own://a:7/run/a.sock'
    for total in (1, 2):
        cluster = BlockingCluster(url, peers=[url], state=Counter(), data=tmp_path, **transport({}))
        with cluster:
            assert cluster.object().add(1) == total
    assert names_in(tmp_path) == ['a-7.db']


@pytest.mark.parametrize('kind', [Cluster, BlockingCluster])
@pytest.mark.parametrize(
    ('name', 'value', 'message'),
    [
        ('sender', None, 'both'),
        ('receiver', None, 'both'),
        ('sender', Sender, 'not its class'),
        ('receiver', object(), 'such as its class'),
        ('bind', 'x', 'bind must be HOST:PORT'),
        *(
            (name, 'x', f'ignore {name}:')
            for name in ('token', 'client_token', 'operator_token', 'tls')
        ),
    ],
)
def test_invalid_option_is_refused(kind: Any, name: str, value: Any, message: str) -> None:
    with pytest.raises(InvalidParameters, match=message):
        kind(URL, peers=[URL], data=None, **transport({}) | {name: value})


def test_unknown_scheme_points_to_a_transport() -> None:
    with pytest.raises(InvalidAddress, match='sender= and receiver='):
        Cluster(URL, peers=[URL], data=None)


@pytest.mark.more
def test_peers_from_dns_need_no_aiohttp() -> None:
    program = """
import sys
sys.modules['aiohttp'] = None
from consensual import BlockingCluster
from consensual.raft.communication import Receiver, Sender
with BlockingCluster(
    'own://127.0.0.1:7', peers_dns='127.0.0.1', expect=1, data=None,
    sender=Sender([], {}), receiver=lambda node: Receiver(node, {}),
) as cluster:
    print(cluster.node.status.role)
"""
    assert output_of(program) == 'leader\n'
