"""A command raises on the leader only, while a follower is down. The manual recovers the write."""

import asyncio
import sys
from contextlib import suppress

import pytest

from consensual.cli.rest_client import DONE, RequestError, RestClient
from consensual.http import Client
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

MACHINE = 'tests.integration.processes.serve.fragile_list:FragileList'
WORDS = ['large', *map(str, range(25_000))]
"""So many that the leader would take two snapshots, and drop the first word from its log."""


async def consensual(*arguments):
    """Run a command of the command line; return its exit status and what it printed."""
    running = await asyncio.create_subprocess_exec(
        sys.executable, '-m', 'consensual', *map(str, arguments), stdout=asyncio.subprocess.PIPE
    )
    output, _ = await running.communicate()
    return running.returncode, output.decode()


async def read_words(process):
    """Return the words in a process's own state, once it has applied all of them."""
    words = []

    async def is_complete():
        with suppress(RequestError):
            words[:] = await client.ask_one(process.url, 'POST', '/words', consistency='local')
        return words[-1:] == WORDS[-1:]

    async with RestClient([process.url]) as client:
        await wait_until(is_complete)
    return words


async def test_write_that_only_the_leader_has_lost_comes_back_on_all_nodes(tmp_path):
    processes = [
        Process(
            url,
            tmp_path / f'{url.port}',
            environment={'SHORT_OF_MEMORY': str(tmp_path / f'{url.port}.flag')},
            flags=['--state-machine', MACHINE],
        )
        for url in free_urls(3)
    ]
    async with asyncio.timeout(240), started_cluster(processes) as cluster:
        leader = await cluster.leader()
        follower, absent = (process for process in processes if process is not leader)
        await absent.kill()
        flag = tmp_path / f'{leader.url.port}.flag'
        flag.touch()
        await cluster.client.ask_one(follower.url, 'POST', '/add', 'large')
        assert await leader.has_printed('but succeeded on')
        async with Client([leader.url, follower.url], timeout=60) as client:
            async for outcome in client.execute_many(('add', word) for word in WORDS[1:]):
                outcome.result()
        assert await leader.has_printed('is transferring leadership')
        await absent.start()
        assert await read_words(absent) == WORDS  # no snapshot of the leader has spread the loss

        # "A command that fails after a restart", in Troubleshooting.
        flag.unlink()
        await leader.kill_if_running()  # it may have stopped, now that a majority agrees
        await leader.start()
        await wait_until(cluster.has_converged)
        status, text = await consensual('verify', '--node', leader.url)
        assert (status, 'is the same on' in text) == (DONE, True)
        if 'originally failed' in (await consensual('status', '--node', leader.url))[1]:
            assert (await consensual('snapshot', '--accept', '--node', leader.url))[0] == DONE

        assert [await read_words(process) for process in processes] == [WORDS] * 3
        assert 'originally' not in (await consensual('status', '--node', leader.url))[1]
