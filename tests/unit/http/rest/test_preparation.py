"""A command for a replicated object that arrives while the node prepares that object."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from consensual.collections import Queue
from consensual.objects.machine import ObjectMachine
from consensual.objects.preparation import Preparation
from consensual.raft import Node
from consensual.raft.admin.founding import listen_for_members
from consensual.storage import MemoryStorage
from tests.support.cluster import NodeCluster, urls_of
from tests.support.http.serving import Client, ask, served
from tests.support.storages import Gate
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

NOT_PREPARED = (
    "'put' was not applied: a does not know yet which commands the other nodes support; retry later"
)


@asynccontextmanager
async def unprepared_queue(cluster: NodeCluster, **options: Any) -> AsyncIterator[Client]:
    """Add the node `a`, with a queue that is not prepared yet; yield an HTTP client of it."""
    machine = ObjectMachine(Queue[int]())
    node = cluster.make('a', state_machine=machine, **options)
    preparation = Preparation(node, machine, timeout=600)
    async with node, served(node) as client:
        yield client
    await preparation.wait_stopped()


@pytest.fixture
def timeouts(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The timeout of each attempt to execute `put`."""
    recorded = []
    execute = Node.execute

    async def record_timeout(node: Node, action: str, parameters: Any, *, timeout: float) -> Any:
        if action == 'put':
            recorded.append(timeout)
        return await execute(node, action, parameters, timeout=timeout)

    monkeypatch.setattr(Node, 'execute', record_timeout)
    return recorded


async def test_command_waits_for_the_preparation_once_there_is_a_leader() -> None:
    """`consensual status --wait` can succeed just before the preparation."""
    async with NodeCluster('') as cluster, unprepared_queue(cluster) as client:
        await cluster['a'].operations.solo()
        answer = await ask(client, 'POST', '/put?timeout=60', {'item': 1})
        assert answer[:3] == (200, None, 1)
        assert (await ask(client, 'POST', '/put?timeout=60', {'item': 2})).result == 2


async def test_command_waits_for_a_cluster_that_is_about_to_be_created(
    timeouts: list[float],
) -> None:
    async with NodeCluster('') as cluster, unprepared_queue(cluster) as client:
        async with listen_for_members(cluster['a'].operations, 0):
            waiting = asyncio.create_task(ask(client, 'POST', '/put?timeout=60', {'item': 1}))
            await until(lambda: timeouts)
            await cluster['a'].operations.solo()
        assert (await waiting)[:3] == (200, None, 1)


async def test_command_is_refused_if_the_preparation_outlasts_half_of_the_timeout(
    timeouts: list[float],
) -> None:
    gate = Gate()
    storage = MemoryStorage(durable_after=gate)
    async with NodeCluster('') as cluster, unprepared_queue(cluster, storage=storage) as client:
        await cluster['a'].operations.solo()
        gate.open.clear()
        answer = await ask(client, 'POST', '/put?timeout=0.1', {'item': 1})
        gate.open.set()
        assert answer[:2] == (503, NOT_PREPARED)
        assert timeouts[-1] < timeouts[0]
        assert (await ask(client, 'POST', '/put?timeout=60', {'item': 2})).result == 1


async def test_command_gets_the_part_of_the_timeout_that_the_preparation_has_left(
    timeouts: list[float],
) -> None:
    async with NodeCluster('') as cluster, unprepared_queue(cluster) as client:
        await cluster['a'].operations.solo()
        assert (await ask(client, 'POST', '/put?timeout=60', {'item': 1})).status == 200
    assert 30 < timeouts[-1] <= 60


async def test_waiting_command_does_not_reach_a_cluster_that_has_replaced_its_own() -> None:
    gate = Gate()
    storage = MemoryStorage(durable_after=gate)
    async with NodeCluster('') as cluster, unprepared_queue(cluster, storage=storage) as client:
        node = cluster['a']
        await node.operations.solo()
        await node.ensure_linearizable()
        before = node.status
        gate.open.clear()
        path = f'/put?timeout=60&cluster={before.cluster_id}'
        waiting = asyncio.create_task(ask(client, 'POST', path, {'item': 1}))
        await until(lambda: node.status.last_index > before.last_index)  # the initial state
        replacing = asyncio.create_task(node.operations.solo())
        await until(lambda: node.status.cluster_id != before.cluster_id)
        gate.open.set()
        await replacing
        assert (await waiting)[:2] == (503, NOT_PREPARED)


async def test_command_is_refused_at_once_while_there_is_no_cluster() -> None:
    async with NodeCluster('', peers=urls_of('ab')) as cluster, unprepared_queue(cluster) as client:
        async with asyncio.timeout(25):  # less than half of the request's timeout
            answer = await ask(client, 'POST', '/put?timeout=60', {'item': 1})
        assert answer[:2] == (503, NOT_PREPARED)


async def test_command_is_refused_without_a_second_attempt_while_there_is_no_leader(
    timeouts: list[float],
) -> None:
    async with NodeCluster('') as cluster, unprepared_queue(cluster) as client:
        answer = await ask(client, 'POST', '/put?timeout=60', {'item': 1})
        assert answer[:2] == (503, NOT_PREPARED)
    assert timeouts == [60]
