"""Blocks and conditional commands that follow each other save round trips, and stay safe."""

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from consensual import LeaseLost, NodeStopped
from consensual.raft.calls.lease_holder import LeaseHolder
from consensual.raft.commands.built_in import OPEN_LEASE
from consensual.testing import Simulation
from tests.support.objects.clusters import one_node
from tests.support.objects.shelf import Shelf, in_virtual_time, start
from tests.unit.handles.depot import Depot, simulation  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture


@pytest.mark.parametrize('kind', ['lock', 'permit', 'job'])
def test_block_that_follows_another_takes_two_round_trips(simulation, kind: str) -> None:
    simulation.start_cluster(1)
    client = simulation.client()
    depot = client.object(Depot)
    blocks = {
        'lock': lambda: client.lock('a'),
        'permit': depot.permit.acquire,
        'job': depot.jobs.take,
    }
    for number in range(28 if kind == 'job' else 0):
        client.call(depot.jobs.put(number)).result()

    async def enter(count: int) -> list[int]:
        tokens = []
        for _ in range(count):
            async with blocks[kind]() as token:
                tokens.append(token)
        return tokens

    async def add(count: int) -> None:
        for _ in range(count):
            await depot.shelf.add(1)

    client.call(enter(3)).result()
    began_at = simulation.now
    tokens = client.call(enter(25)).result()
    for_blocks, began_at = simulation.now - began_at, simulation.now
    client.call(add(25)).result()
    assert for_blocks < 2.5 * (simulation.now - began_at)
    assert tokens == sorted({*tokens})


def test_burst_of_conditional_commands_after_another_is_one_entry(simulation) -> None:
    (node,) = simulation.start_cluster(1)

    async def take_many() -> None:
        await asyncio.gather(*(node.machine.shelf.take() for _ in range(20)))

    node.call(node.machine.shelf.add(40)).result()
    node.call(take_many()).result()
    stocks = set()
    call = node.call(take_many())
    simulation.run_until(lambda: stocks.add(node.machine.shelf.stock) or call.is_done)
    assert stocks == {20, 0}


@in_virtual_time
async def test_slow_cluster_gets_no_commands_for_spare_leases() -> None:
    actions = []

    async def execute(action: str, *_: object, **__: object) -> list[int]:
        actions.append(action)
        await asyncio.sleep(1.5)
        return [len(actions), 1]

    holder = LeaseHolder(execute, lambda: 'name')
    for _ in range(5):
        async with holder.hold(100):
            pass
    await asyncio.sleep(2)
    assert actions.count(OPEN_LEASE) == 5


async def reuse(handle: Any, count: int) -> list[int]:
    leases = []
    for _ in range(count):
        async with handle.lease() as lease:
            leases.append(lease)
            handle.reuse_lease(lease)
    return leases


@in_virtual_time
async def test_empty_lease_is_reused_for_a_moment_and_then_ends() -> None:
    async with one_node(Shelf(1)) as cluster:
        single, second, third = await reuse(cluster, 3)
        assert single != second == third
        await asyncio.sleep(1.1)
        with pytest.raises(LeaseLost):
            await cluster.state.borrow(third)


@in_virtual_time
async def test_lease_of_a_block_that_raises_ends_at_once() -> None:
    async with one_node(Shelf(1)) as cluster:
        await reuse(cluster, 2)
        with suppress(KeyError):
            async with cluster.lease() as lease:
                await cluster.state.borrow(lease)
                cluster.reuse_lease(lease)
                raise KeyError
        assert cluster.state == Shelf(1)


@in_virtual_time
async def test_cluster_that_has_stopped_has_no_spare_lease() -> None:
    async with one_node(Shelf()) as cluster:
        await reuse(cluster, 2)
    with pytest.raises(NodeStopped):
        await reuse(cluster, 1)


@pytest.mark.more
def test_only_attempt_with_a_spare_lease_times_out_in_an_outage(simulation) -> None:
    _, node, _ = start(simulation)

    async def acquire() -> None:
        async with node.machine.permit.acquire(timeout=0):
            pass

    node.call(reuse(node.cluster, 2)).result()
    simulation.isolate(node.name)
    simulation.run(0.9)
    with pytest.raises(TimeoutError):
        node.call(acquire()).result()


@pytest.mark.parametrize('is_blocked', [True, False])
def test_lost_lease_says_whether_the_event_loop_was_blocked(simulation, is_blocked) -> None:
    simulation.start_cluster(1)
    client = simulation.client()

    async def hold() -> None:
        async with client.lease(ttl=1):
            await asyncio.sleep(5)

    call = client.call(hold())
    simulation.run(0.5)
    if is_blocked:
        client.pause(2)
    else:
        simulation.isolate('c1')
    with pytest.raises(LeaseLost) as caught:
        call.result()
    assert ('event loop was blocked' in str(caught.value)) is is_blocked


def test_timeout_of_a_lock_says_how_long_it_has_waited(simulation: Simulation) -> None:
    (node,), client = simulation.start_cluster(1), simulation.client()

    async def lock() -> None:
        async with client.lock('a', timeout=0.5):
            pass

    node.crash()
    with pytest.raises(TimeoutError, match=r'within 5\.0 s'):
        client.call(lock()).result()
