"""Newcomers of an older class stay out, even under a leader of the previous release."""

import asyncio

import pytest

from consensual import Client
from consensual.cli.rest_client import RequestError
from tests.integration.releases import tills
from tests.support.history import previous_release
from tests.support.pipeline.processes import compare_states
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.program import killed_at_the_end
from tests.support.processes.releases import PRESENT, code_of


def flags_of(name):
    # A long heartbeat, so that the starts of other processes cause no election.
    return '--heartbeat', 0.3, '--state-machine', f'{tills.__name__}:{name}'


@pytest.mark.asyncio
@pytest.mark.long
@pytest.mark.parametrize('release', ['present', previous_release()])
async def test_older_newcomers_join_only_once_they_are_corrected(
    tmp_path, release, record_property
):
    leader, *newcomers = (
        Process(url, tmp_path / str(url.port), environment=PRESENT, flags=flags_of('Till'))
        for url in free_urls(3)
    )
    leader.environment = PRESENT if release == 'present' else code_of(release)
    async with (
        asyncio.timeout(600),
        started_cluster([leader]) as cluster,
        killed_at_the_end(*newcomers, timeout=None),
        Client([leader.url], timeout=120) as client,
    ):
        for node in newcomers:
            await node.start(*flags_of('OlderTill'))  # the last --state-machine wins
        till = client.object(tills.Till)
        sold = []
        is_done = False

        async def write():
            while not is_done:
                await till.sell(-1)
                await till.refund(-1)  # again and again, because snapshots cover the earlier ones
                await till.sell(len(sold))
                sold.append(len(sold))
                await asyncio.sleep(0.05)  # sets the rate of the load

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(write())
            await wait_until(lambda: sold)
            urls = [str(node.url) for node in newcomers]
            with pytest.raises(RequestError) as refusal:
                await cluster.client.ask('POST', '/', urls, timeout=240.0, is_change=True)
            record_property('caller', str(refusal.value))
            for node in newcomers:
                assert await node.has_printed("no handler for the command 'refund'")
                assert await node.ended() != 0
                record_property('newcomer', node.log[-1])
            assert len((await cluster.status(leader))['voters']) == 1

            for node in newcomers:
                await node.start('--peers', leader.url, *urls)
            cluster.processes += newcomers
            for node in newcomers:
                await wait_until(lambda node=node: cluster.is_ready(node))
            is_done = True

        await wait_until(cluster.has_converged)
        assert await till.read() == sold
        await compare_states(leader.url)
        record_property('writes', 3 * len(sold))
