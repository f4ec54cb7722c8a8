"""Killed, suspended, terminated and restarted nodes: clients get correct results or errors.

`running_load` checks that all results are linearizable.
"""

import asyncio
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from consensual.http import Client
from tests.support.processes.cluster import Process, ProcessCluster, local_cluster, wait_until
from tests.support.processes.load import running_load

pytestmark = pytest.mark.asyncio

TIMEOUT = 50
"""Seconds that a test may take for each node of the cluster."""

DEFAULT_TIMEOUT = 5.0
"""The timeout of commands in tests where no command may fail, in seconds; the client's default.

The other tests use 1 s. That is too short here: the leader may wait 0.75 s before it connects to a
restarted node, which cannot forward commands until then.
"""

OPERATIONS = 40
"""How many operations must succeed before a fault, and after it."""


@pytest_asyncio.fixture(params=[3, pytest.param(5, marks=pytest.mark.long)])
async def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[ProcessCluster]:
    async with (
        asyncio.timeout(TIMEOUT * request.param),
        local_cluster(request.param, tmp_path) as started,
    ):
        yield started


def others(cluster: ProcessCluster, process: Process) -> list[Process]:
    return [other for other in cluster.processes if other is not process]


@pytest.mark.more
async def test_killed_leader_is_replaced_and_rejoins(cluster: ProcessCluster) -> None:
    async with running_load(cluster.client) as load:
        await load.wait_for(OPERATIONS)
        leader = await cluster.leader()
        await leader.kill()
        await cluster.leader(others(cluster, leader))
        await load.wait_for(OPERATIONS)
        await leader.start()
        await load.wait_for(OPERATIONS)
    await wait_until(cluster.has_converged)


@pytest.mark.more
async def test_killed_follower_causes_no_election(cluster: ProcessCluster) -> None:
    async with running_load(cluster.client) as load:
        await load.wait_for(OPERATIONS)
        leader = await cluster.leader()
        follower = others(cluster, leader)[0]
        term = (await cluster.status(leader))['term']
        await follower.kill()
        await load.wait_for(OPERATIONS)
        await follower.start()
        await load.wait_for(OPERATIONS)
        assert (await cluster.status(leader))['term'] == term
    await wait_until(cluster.has_converged)


async def test_killed_cluster_keeps_all_acknowledged_commands(
    cluster: ProcessCluster,
) -> None:
    async with running_load(cluster.client) as load:
        await load.wait_for(OPERATIONS)
        await asyncio.gather(*(process.kill() for process in cluster.processes))
        await asyncio.gather(*(process.start() for process in cluster.processes))
        await load.wait_for(OPERATIONS)
    await wait_until(cluster.has_converged)


@pytest.mark.more
async def test_suspended_leader_is_replaced(cluster: ProcessCluster) -> None:
    async with running_load(cluster.client) as load:
        await load.wait_for(OPERATIONS)
        leader = await cluster.leader()
        term = (await cluster.status(leader))['term']
        leader.signal(signal.SIGSTOP)
        try:
            successor = await cluster.leader(others(cluster, leader))
            await load.wait_for(OPERATIONS)
        finally:
            leader.signal(signal.SIGCONT)
        assert (await cluster.status(successor))['term'] > term
        await load.wait_for(OPERATIONS)
    await wait_until(cluster.has_converged)


@pytest.mark.more
async def test_rolling_restart_loses_no_command(
    cluster: ProcessCluster,
) -> None:
    async with running_load(cluster.client, clients=12, timeout=DEFAULT_TIMEOUT) as load:
        for process in cluster.processes:
            await load.wait_for(OPERATIONS)
            assert await process.terminate() == 0
            await process.start()
            await wait_until(lambda process=process: cluster.is_ready(process))
        await load.wait_for(OPERATIONS)
    assert (load.failed, load.unknown) == ([], [])
    await wait_until(cluster.has_converged)


@pytest.mark.more
async def test_follower_that_lost_its_data_is_readmitted(cluster: ProcessCluster) -> None:
    async with running_load(cluster.client) as load:
        await load.wait_for(OPERATIONS)
        leader = await cluster.leader()
        lost = others(cluster, leader)[-1]
        await lost.kill()
        lost.delete_data()
        await load.wait_for(OPERATIONS)
        await lost.start()
        await load.wait_for(OPERATIONS)
    await wait_until(cluster.has_converged)


@pytest.mark.more
async def test_no_client_call_fails_when_the_leader_is_terminated(cluster: ProcessCluster) -> None:
    leader = await cluster.leader()
    done, is_over = 0, asyncio.Event()
    changed = asyncio.Condition()

    async def write(client: Client, number: int) -> None:
        nonlocal done
        while not is_over.is_set():
            await client.execute('put', {'key': f'{number}', 'value': number})
            done += 1
            async with changed:
                changed.notify_all()

    async def wait_for_more_writes() -> None:
        wanted = done + OPERATIONS
        async with changed:
            await changed.wait_for(lambda: done >= wanted)

    async with (
        Client([process.url for process in cluster.processes]) as client,
        asyncio.TaskGroup() as group,  # if a command fails, the group raises its error
    ):
        for number in range(8):
            group.create_task(write(client, number))
        await wait_for_more_writes()
        assert await leader.terminate() == 0
        await wait_for_more_writes()
        is_over.set()
