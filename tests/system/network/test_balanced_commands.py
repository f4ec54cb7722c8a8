"""Behind nginx as a load balancer, a command about one node changes only the node that it names."""

import re

import pytest
from aiohttp import ClientSession

from consensual.cli.rest_client import DONE
from tests.support.http.served_cluster import consensual, nodes_served
from tests.support.waiting import until
from tests.system.network.nginx import NGINX, proxy

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(NGINX is None, reason='nginx is not installed'),
]

SHARES = (3, 0, 0, 1, 1, 2, 2, 3)
"""The nodes that get eight consecutive requests. Node 0 is the leader, and node 3 is empty."""


async def run_once(line, offset, folder, capsys):
    """Run a command against three members and an empty node; return whether it changed one."""
    async with nodes_served(4, heartbeat=0.05, election_timeout=1.0) as nodes:
        await nodes[0].operations.solo()
        await nodes[0].operations.attach_nodes([node.url for node in nodes[1:3]])
        await until(lambda: all(len(node.status.voters) == 3 for node in nodes[:3]))
        before = [*map(membership_of, nodes)]
        ports = [nodes[number].url.port for number in SHARES]
        async with proxy(folder, ports, 'proxy_pass http://node;') as url:
            async with ClientSession() as session:
                for _ in range(offset):  # nginx takes the servers in turn
                    await (await session.get(url / 'health')).read()
            status = await consensual(*line.split(), '--node', url)
        changed = {
            node.status.id
            for node, earlier in zip(nodes, before, strict=True)
            if membership_of(node) != earlier
        }
    named = re.findall(r'only to the node (\S+)', capsys.readouterr().err)
    assert changed == ({*named} if status == DONE else set())
    return bool(changed)


def membership_of(node):
    return node.status.cluster_id, node.status.role == 'detached'


@pytest.mark.parametrize('runs', [3, pytest.param(20, marks=pytest.mark.long)])
@pytest.mark.parametrize('line', ['solo', 'solo --yes', 'detach --yes'])
async def test_no_node_is_changed_but_the_named_one(line, runs, tmp_path, capsys):
    has_changed = [await run_once(line, offset, tmp_path, capsys) for offset in range(runs)]
    assert not all(has_changed)
    assert any(has_changed) or line == 'solo'  # without --yes, a member is left as it is
