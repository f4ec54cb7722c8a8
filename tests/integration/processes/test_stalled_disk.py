"""The disk of a leader stalls: the cluster goes on, and no acknowledged write is lost."""

import asyncio
import shutil
import subprocess
import sys
from itertools import pairwise
from pathlib import Path
from time import monotonic

import pytest

from consensual.http import Client
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until

COMPILER = shutil.which('cc')

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != 'linux' or not COMPILER, reason='needs Linux and cc'),
]

STALL, LONGEST_PAUSE = 10.0, 2.0
"""Seconds for which no sync of the leader ends, and the most between two acknowledged writes."""

TIMEOUT = 60


@pytest.fixture
def library(tmp_path: Path) -> Path:
    """The library that stalls syncs."""
    path, source = tmp_path / 'stalled_sync.so', Path(__file__).with_name('stalled_sync.c')
    subprocess.run([COMPILER, '-shared', '-fPIC', '-o', path, source], check=True)
    return path


async def write_for(seconds: float, client: Client, acknowledged_at: list[float]) -> None:
    """Write the next keys, one after another. Each is the number of writes before it."""
    end = monotonic() + seconds
    while monotonic() < end:
        await client.execute('put', {'key': f'{len(acknowledged_at)}', 'value': 1})
        acknowledged_at.append(monotonic())
        await asyncio.sleep(0.01)


async def test_cluster_goes_on_while_the_disk_of_its_leader_stalls(
    tmp_path: Path, library: Path
) -> None:
    """The followers commit without the leader's disk.

    In the end all nodes are killed, so that only their files count.
    """
    processes = [
        Process(
            url,
            tmp_path / f'{url.port}',
            environment={'LD_PRELOAD': f'{library}', 'STALL_FILE': f'{tmp_path}/{url.port}.stall'},
        )
        for url in free_urls(3)
    ]
    urls, times = [process.url for process in processes], []
    async with started_cluster(processes) as cluster, Client(urls, timeout=TIMEOUT) as client:
        await write_for(0.2, client, times)
        leader, before = await cluster.leader(), len(times)
        stall = Path(leader.environment['STALL_FILE'])
        stall.touch()  # noqa: ASYNC240
        await write_for(STALL, client, times)
        stall.unlink()  # noqa: ASYNC240
        await write_for(1, client, times)
        await wait_until(cluster.has_converged, TIMEOUT)
        successor = await cluster.leader()

        await asyncio.gather(*(process.kill() for process in processes))
        await asyncio.gather(*(process.start() for process in processes))
        found = [await client.query('get', {'key': f'{key}'}) for key in range(len(times))]

    pause = max(later - earlier for earlier, later in pairwise(times[before - 1 :]))
    print(f'{len(times)} writes, a pause of {pause:.2f} s, re-elected: {successor is not leader}')  # noqa: T201
    # A version is the store's revision, which begins at 1: each write was applied once, in order.
    assert [each and each['version'] for each in found] == [*range(2, 2 + len(times))]
    assert pause < LONGEST_PAUSE
    assert successor is leader
