"""A stopped `consensual serve` process ends within 5 s, also if requests cannot be finished."""

import asyncio
import signal
from pathlib import Path
from time import monotonic

import pytest

from consensual.http.client.client import Client
from tests.support.processes.cluster import local_cluster, wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

LIMIT = 5.0
"""Seconds, as in docs/operations/upgrades.md."""


@pytest.mark.parametrize('is_leader', [True, False])
async def test_process_ends_in_time_while_the_other_nodes_hang(
    tmp_path: Path, is_leader: bool
) -> None:
    """Then a command has no outcome, and no connection is closed by its other end."""
    async with local_cluster(3, tmp_path) as cluster:
        leader = await cluster.leader()
        follower = next(process for process in cluster.processes if process is not leader)
        stopped = leader if is_leader else follower
        for process in cluster.processes:
            if process is not stopped:
                process.signal(signal.SIGSTOP)
        async with Client([stopped.url], timeout=60) as client:
            command = asyncio.create_task(client.execute('put', {'key': 'a', 'value': 1}))

            async def is_connected() -> bool:
                return client.url is not None

            await wait_until(is_connected)
            begin = monotonic()
            assert await stopped.terminate() == 0
            assert monotonic() - begin < LIMIT
            assert not command.done()  # the client continues with the node's next process
            command.cancel()
            await asyncio.wait([command])
