"""The names that people are offered: after a typing error, and at a prompt."""

from rlcompleter import Completer

import pytest

from consensual import BlockingCluster, Cluster
from consensual.http import Client
from consensual.raft.errors import UnknownAction, UnknownQuery
from consensual.testing.free_ports import free_url
from tests.support.http.serving import ask, served
from tests.support.objects.clusters import one_node
from tests.support.objects.shared_parts import Shared


@pytest.mark.asyncio
@pytest.mark.parametrize('name', ['mails.consensual_clai', 'mails.take_bac', 'mails.put!', 'locks'])
async def test_unknown_command_offers_no_internal_name(name: str) -> None:
    async with one_node(Shared()) as cluster, served(cluster.node) as client:
        by_rest = (await ask(client, 'POST', f'/{name}')).error
        by_node = await cluster.node.enqueue(name)
    for text in by_rest, by_node:
        offer = text.partition('; ')[2]
        assert [it for it in ('consensual_', '@', "?'", 'take_back') if it in offer] == []
        assert 0 < len(offer) < 400


@pytest.mark.asyncio
async def test_unknown_command_or_query_suggests_near_names() -> None:
    url = free_url()
    cluster = Cluster(url, peers=[url], state=Shared(), data=None)
    async with cluster, Client([url]) as client:
        for caller in cluster.node, client:
            for name in 'mails.cancle', 'cancel':
                with pytest.raises(UnknownAction, match=r"did you mean 'mails\.cancel'"):
                    await caller.execute(name)
            with pytest.raises(UnknownQuery, match=r"did you mean 'sent\.get'"):
                await caller.query('send.get')


def test_proxy_completes_its_parts_and_methods() -> None:
    with BlockingCluster('memory://a', peers=['memory://a'], state=Shared(), data=None) as cluster:
        for proxy in cluster.object(), Client([free_url()]).object(Shared):
            complete = Completer({'shared': proxy}).attr_matches
            assert complete('shared.mai') == ['shared.mails']
            names = {each.split('.')[-1].rstrip('()') for each in complete('shared.mails.')}
            assert {'put', 'status', 'work'} <= names
            assert names.isdisjoint({'consensual_claim', 'take_back', 'max_size'})
