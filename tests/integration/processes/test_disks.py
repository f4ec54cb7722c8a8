"""A node whose disk is full stops and logs the reason, and no acknowledged command is lost."""

import asyncio
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import pytest_asyncio

from tests.support.processes import rights
from tests.support.processes.cluster import (
    Process,
    ProcessCluster,
    free_urls,
    started_cluster,
    wait_until,
)
from tests.support.processes.load import running_load

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(
        bool(rights.reason_to_skip(rights.SYS_ADMIN)),
        reason=rights.reason_to_skip(rights.SYS_ADMIN),
    ),
]

TIMEOUT = 60
"""Seconds that the test may take for each node."""

OPERATIONS = 40
"""How many operations of the clients must succeed after each step."""

EXIT_STATUS = 1
"""The exit status of `consensual serve` after a fatal error."""

DISK_SIZE = 24 << 20
"""Size of a disk in bytes: enough for a preallocated write-ahead log and the data of a test."""


@contextmanager
def mounted_disk(folder: Path) -> Iterator[None]:
    """Mount a small file system at this path during the block."""
    folder.mkdir()
    subprocess.run(
        ['/bin/mount', '-t', 'tmpfs', '-o', f'size={DISK_SIZE}', 'consensual', str(folder)],
        check=True,
    )
    try:
        yield
    finally:
        subprocess.run(['/bin/umount', '--lazy', str(folder)], check=True)


def fill(folder: Path) -> Path:
    """Write a file that takes all free space; return its path."""
    path = folder / 'something else'
    with path.open('wb', buffering=0) as file:
        try:
            while True:
                file.write(bytes(1 << 12))
        except OSError:
            return path


@pytest_asyncio.fixture(params=[3, pytest.param(5, marks=pytest.mark.long)])
async def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[ProcessCluster]:
    processes = [Process(url, tmp_path / f'{url.port}') for url in free_urls(request.param)]
    with ExitStack() as disks:
        for process in processes:
            disks.enter_context(mounted_disk(process.folder))
        async with asyncio.timeout(TIMEOUT * request.param), started_cluster(processes) as started:
            yield started


@pytest.mark.more
@pytest.mark.parametrize('role', ['leader', 'follower'])
async def test_node_with_a_full_disk_stops_and_the_others_continue(
    cluster: ProcessCluster, role: str
) -> None:
    async with running_load(cluster.client) as load:
        await load.wait_for(OPERATIONS // 4)
        leader = await cluster.leader()
        followers = [process for process in cluster.processes if process is not leader]
        full = leader if role == 'leader' else followers[0]
        others = [process for process in cluster.processes if process is not full]
        large_file = fill(full.folder)
        assert await full.ended() == EXIT_STATUS
        assert any('has failed' in line and 'full' in line for line in full.log)
        await cluster.leader(others)
        await load.wait_for(OPERATIONS)
        assert not await cluster.is_ready(full)
        large_file.unlink()
        await full.start()
        await load.wait_for(OPERATIONS)
    await wait_until(cluster.has_converged)
