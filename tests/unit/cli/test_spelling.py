"""The command line spells a URL in one way, although nodes of release 0.23 use two."""

import json

import pytest

from consensual.cli.cluster_status import fetch_cluster
from consensual.cli.rest_client import RestClient
from tests.support.http.served_cluster import Output, cluster_served, consensual

pytestmark = pytest.mark.asyncio


async def test_status_has_one_spelling_for_members_that_are_up_or_down(capsys: Output) -> None:
    async with cluster_served(3) as nodes:
        await nodes[2].stop()
        await consensual('status', '--json', '--node', nodes[1].url)
    cluster = json.loads(capsys.readouterr().out)

    urls = {str(node.url) for node in nodes}
    assert {member['url'] for member in cluster['members']} == urls
    for member in (it for it in cluster['members'] if it['url'] != str(nodes[2].url)):
        assert {*member['voters']} == urls
        assert member['leader'] == cluster['leader'] == str(nodes[0].url)


async def test_final_slashes_in_the_replies_of_nodes_are_dropped() -> None:
    class OldNodes(RestClient):
        async def ask_one(self, *arguments, **keywords):
            status = await super().ask_one(*arguments, **keywords)
            voters = [f'{url}/' for url in status['voters']]
            return status | {'voters': voters, 'leader': f'{status["leader"]}/'}

    async with cluster_served(2) as nodes, OldNodes([nodes[0].url]) as client:
        cluster = await fetch_cluster(client, timeout=30)

    urls = [str(node.url) for node in nodes]
    for member in cluster['members']:
        assert (member['leader'], sorted(member['voters'])) == (urls[0], sorted(urls))
