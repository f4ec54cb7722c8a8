"""Nodes join beside unreachable newcomers, even if only the leader has been upgraded."""

import asyncio

import pytest

from consensual import Client
from tests.support.history import previous_release
from tests.support.pipeline.processes import compare_states
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.program import killed_at_the_end
from tests.support.processes.releases import PRESENT, code_of


@pytest.mark.asyncio
@pytest.mark.long
@pytest.mark.parametrize('others', ['present', previous_release()])
async def test_unreachable_newcomers_keep_no_node_out(tmp_path, others, record_property):
    code = PRESENT if others == 'present' else code_of(others)
    flags = '--heartbeat', 0.5  # so that the starts of other processes cause no election
    urls = free_urls(7)
    nodes = [Process(it, tmp_path / str(it.port), environment=code, flags=flags) for it in urls]
    leader, _, wiped, by_peers, by_join, *stuck = nodes
    async with (
        asyncio.timeout(600),
        started_cluster(nodes[:3]) as cluster,
        killed_at_the_end(*nodes[3:], timeout=None),
        Client(urls[:3], timeout=120) as client,
    ):
        # A cluster that the present release has founded would refuse the older nodes.
        assert await leader.terminate() == 0
        leader.environment = PRESENT
        await leader.start()
        await wait_until(cluster.has_converged)
        await cluster.client.ask('POST', '/leadership', str(leader.url), timeout=60)
        versions = []
        is_done = False

        async def write():
            while not is_done:
                put = await client.execute('put', {'key': str(len(versions)), 'value': 1})
                versions.append(put['version'])
                await asyncio.sleep(0.01)  # sets the rate of the load

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(write())
            for node, elsewhere in zip(stuck, free_urls(2), strict=True):
                await node.start('--bind', elsewhere.authority, '--peers', *urls[:3], node.url)
            for node in stuck:
                assert await node.has_printed(f'{node.url.authority} cannot be reached')
            await wiped.kill()
            wiped.delete_data()
            await asyncio.gather(
                wiped.start(),
                by_peers.start('--peers', *urls[:3], by_peers.url),
                by_join.start('--join', urls[1]),
            )
            cluster.processes += by_peers, by_join
            for node in cluster.processes:
                await wait_until(lambda node=node: cluster.is_ready(node))
            is_done = True

        await wait_until(cluster.has_converged)
        assert await cluster.leader() is leader
        assert versions == [*range(versions[0], versions[0] + len(versions))]
        for number, version in enumerate(versions):
            assert (await client.query('get', {'key': str(number)}))['version'] == version
        await compare_states(leader.url)
        record_property('writes', len(versions))
