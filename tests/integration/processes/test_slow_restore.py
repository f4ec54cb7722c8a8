"""A follower whose `restore` blocks for seconds catches up while writes go on."""

import asyncio
import sys

import pytest
from aiohttp import ClientResponse
from prometheus_client.parser import text_string_to_metric_families

from consensual.cli.rest_client import RestClient
from consensual.http import Client
from tests.support.history import previous_release
from tests.support.processes.cluster import free_urls, wait_until
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.releases import PRESENT, code_of

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

NODE = sys.executable, '-m', 'tests.integration.processes.slow_restorer'


@pytest.mark.parametrize('version', [None, previous_release()], ids=['present', 'older follower'])
async def test_one_snapshot_is_enough(tmp_path, version):
    urls = free_urls(3)
    codes = PRESENT, PRESENT, PRESENT if version is None else code_of(version)
    programs = [
        Program([*NODE, url, tmp_path / f'{url.port}.db'], environment=code)
        for url, code in zip(urls, codes, strict=True)
    ]

    async def write():
        while True:
            await client.execute('add')

    async def read_applied_index(url):
        return (await rest.ask_one(url, 'GET', '/status', timeout=60))['applied_index']

    async def has_dropped_needed_entries():
        """A snapshot is not enough: the leader keeps a peer's entries until it counts as silent."""
        text = await rest.ask_one(urls[0], 'GET', '/metrics', receive=ClientResponse.text)
        gauges = {
            family.name: family.samples[0].value
            for family in text_string_to_metric_families(text)
            if family.samples
        }
        last_dropped = gauges['consensual_last_index'] - gauges['consensual_log_entries']
        return last_dropped > index_at_kill

    def count_restores():
        return programs[2].log.count('is restoring\n')

    async def has_caught_up():
        """Return whether the follower has applied entries that were written during its restore."""
        is_past_snapshot = await read_applied_index(urls[2]) > index_after_restore
        return is_past_snapshot or count_restores() > 1

    async with killed_at_the_end(*programs, timeout=300), RestClient(urls) as rest:
        for program in programs:
            await program.start()
            assert await program.has_printed('is running')
        # The older node founds the cluster, because it could not join one with a later protocol.
        await rest.ask_one(urls[2], 'POST', '/')
        await rest.ask_one(urls[2], 'POST', '/', [str(url) for url in urls[:2]])
        await rest.ask_one(urls[2], 'POST', '/leadership', str(urls[0]), timeout=60)
        await programs[2].kill()
        index_at_kill = (await rest.ask_one(urls[0], 'GET', '/status'))['last_index']
        async with Client(urls[:2], timeout=60) as client:
            writer = asyncio.create_task(write())
            await wait_until(has_dropped_needed_entries)
            await programs[2].start()
            assert await programs[2].has_printed('is restoring')
            await read_applied_index(urls[2])  # returns only after the restore
            index_after_restore = await read_applied_index(urls[0])
            await wait_until(has_caught_up)
            assert not writer.done()
            writer.cancel()
            await asyncio.wait([writer])
        assert count_restores() == 1
