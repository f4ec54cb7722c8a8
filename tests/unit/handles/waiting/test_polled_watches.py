"""A watch of a query whose steps are cancelled again and again, as between keep-alives."""

import asyncio
import gc
from contextlib import aclosing, suppress

import pytest

from consensual import ClusterError, with_timeout
from consensual.collections import Counter
from consensual.testing import Simulation


@pytest.fixture
def simulation():
    with Simulation(Counter, heartbeat=0.5, is_watched=False, is_traced=False) as simulation:
        simulation.start_cluster(1)
        yield simulation


async def poll(results, steps):
    """Return the results of that many steps of one second."""
    found = []
    for _ in range(steps):
        with suppress(TimeoutError):
            found.append(await asyncio.wait_for(anext(results), 1))
    return found


def by_name(client):
    return client.watch_query('get', {}, timeout=20)


def by_method(client):
    return client.watch(with_timeout(client.object(Counter).get, 20))


@pytest.mark.parametrize('watch', [by_name, by_method])
def test_polled_watch_reports_an_outage_after_its_timeout(simulation, watch):
    client = simulation.client()
    call = client.call(poll(watch(client), 100))
    simulation.run(3)
    simulation.leader.crash()
    simulation.run(17)
    assert not call.is_done
    simulation.run(10)
    assert isinstance(call.error, ClusterError)


@pytest.mark.parametrize('watch', [by_name, by_method])
def test_result_that_arrives_between_two_polls_is_yielded_once(simulation, watch):
    async def main():
        results = watch(client)
        before = await poll(results, 4)
        await client.object(Counter).add(1)
        await asyncio.sleep(1)
        return before, await poll(results, 3)

    client = simulation.client()
    assert client.call(main()).result() == ([0], [1])


@pytest.mark.parametrize('watch', [by_name, by_method])
@pytest.mark.parametrize(('amount', 'expected'), [(1, [2]), (-1, [])])
def test_result_that_is_outdated_by_the_next_poll_is_skipped(simulation, watch, amount, expected):
    async def main():
        results = watch(client)
        await poll(results, 4)
        await client.object(Counter).add(1)
        await asyncio.sleep(1)
        await client.object(Counter).add(amount)
        await asyncio.sleep(1)
        return await poll(results, 3)

    client = simulation.client()
    assert client.call(main()).result() == expected


@pytest.mark.parametrize('watch', [by_name, by_method])
def test_dropped_watch_leaves_no_task(simulation, watch):
    async def main():
        await client.object(Counter).get()
        before = asyncio.all_tasks()
        await poll(watch(client), 4)
        for _ in range(2):  # a watch has up to two layers, which tracebacks can keep in cycles
            gc.collect()
            await asyncio.sleep(1)
        return asyncio.all_tasks() - before

    client = simulation.client()
    assert client.call(main()).result() == set()


def test_closed_watch_leaves_no_task(simulation):
    async def main():
        await client.object(Counter).get()
        before = asyncio.all_tasks()
        async with aclosing(by_name(client)) as results:
            await poll(results, 4)
        await asyncio.sleep(1)
        return asyncio.all_tasks() - before

    client = simulation.client()
    assert client.call(main()).result() == set()
