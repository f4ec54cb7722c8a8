"""A test with an event loop of its own can await an object's methods, and is told about others."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from typing import Any

import pytest

from consensual import BulkFailed, Client, Cluster, prepare
from consensual.collections import Counter, Queue, Semaphore
from consensual.testing import Simulation, settle


@dataclass
class Shop:
    jobs: Queue[str] = field(default_factory=Queue[str])
    sales: Counter = field(default_factory=Counter)
    tills: Semaphore = field(default_factory=lambda: Semaphore(1))


@pytest.fixture(name='simulation')
def start_cluster() -> Iterator[Simulation[Shop]]:
    with Simulation(Shop) as simulation:
        simulation.start_cluster(3)
        yield simulation
        settle(simulation)


@pytest.mark.asyncio
async def test_commands_with_a_condition_can_be_awaited(simulation: Simulation[Shop]) -> None:
    jobs = simulation['n2'].machine.jobs
    await jobs.put('a')
    await jobs.put_many(['b', 'c'])
    assert (await jobs.sizes()).ready == 3


@pytest.mark.asyncio
async def test_awaited_put_lets_time_pass_until_there_is_space(
    simulation: Simulation[Shop],
) -> None:
    n1, n2, _ = simulation

    async def take_later() -> None:
        await asyncio.sleep(30)
        async with n1.machine.jobs.take():
            pass

    await n2.machine.jobs.configure(max_size=1)
    await n2.machine.jobs.put('a')
    n1.call(take_later())
    await n2.machine.jobs.put('b')
    assert simulation.now > 30


async def enter(block: Any) -> None:
    async with block:
        pass


async def first_of(results: Any) -> None:
    await anext(aiter(results))


async def await_a_change(cluster: Cluster[Shop]) -> None:
    async with aclosing(cluster.node.watch()) as statuses:
        await anext(statuses)
        with suppress(TimeoutError):
            await asyncio.wait_for(anext(statuses), 1)


async def do_nothing(_: object) -> None:
    pass


async def work_briefly(shop: Shop) -> None:
    stop = asyncio.Event()

    async def handle(_: str) -> None:
        stop.set()

    await shop.jobs.work(handle, stop=stop)


Use = Callable[[Any, Shop], Awaitable[object]]
USES: dict[str, Use] = {
    'lock': lambda handle, _: enter(handle.lock('printer')),
    'lease': lambda handle, _: enter(handle.lease()),
    'run_exclusively': lambda handle, _: handle.run_exclusively('report', do_nothing),
    'watch': lambda handle, shop: first_of(handle.watch(shop.sales.get)),
    'execute_many': lambda handle, shop: first_of(
        handle.execute_many([prepare(shop.sales.add)(1)])
    ),
    'take': lambda _, shop: enter(shop.jobs.take()),
    'work': lambda _, shop: work_briefly(shop),
    'semaphore': lambda _, shop: enter(shop.tills.acquire()),
}
USES_OF_A_CLUSTER: dict[str, Use] = {
    'verify': lambda cluster, _: cluster.verify(),
    'ready': lambda cluster, _: cluster.ready(),
    'problems': lambda cluster, _: cluster.problems(),
    'ensure_linearizable': lambda cluster, _: cluster.node.ensure_linearizable(),
    'take_snapshot': lambda cluster, _: cluster.node.take_snapshot(),
    'statuses': lambda cluster, _: await_a_change(cluster),
    'execute': lambda cluster, _: cluster.node.execute('sales.add', {'amount': 1}),
    'stop': lambda cluster, _: cluster.node.stop(),
    'back_up': lambda cluster, _: cluster.node.operations.back_up(),
    'transfer_leadership': lambda cluster, _: cluster.node.operations.transfer_leadership(),
}
USES_OF_A_CLIENT: dict[str, Use] = {
    'command': lambda _, shop: shop.sales.add(1),
    'query': lambda _, shop: shop.sales.get(),
    'put': lambda _, shop: shop.jobs.put('b'),
    'status': lambda client, _: client.status(),
}


async def follow_the_advice(process: Any, handle: Cluster[Shop] | Client, use: Use) -> None:
    shop = handle.object(Shop)
    await process.call(shop.jobs.put('a'))
    with pytest.raises((RuntimeError, BulkFailed), match=r'await node\.call\(…\)'):
        async with asyncio.timeout(10):  # real seconds, in case that it hangs
            await use(handle, shop)
    await process.call(use(handle, shop))


@pytest.mark.asyncio
@pytest.mark.parametrize('name', USES | USES_OF_A_CLUSTER)
async def test_other_calls_of_a_node_name_the_cure(simulation: Simulation[Shop], name: str) -> None:
    node = simulation['n2']
    await follow_the_advice(node, node.cluster, (USES | USES_OF_A_CLUSTER)[name])
    node.restart()  # it may have stopped


@pytest.mark.asyncio
@pytest.mark.parametrize('name', USES | USES_OF_A_CLIENT)
async def test_calls_of_a_client_name_the_cure(simulation: Simulation[Shop], name: str) -> None:
    client = simulation.client()
    await follow_the_advice(client, client, (USES | USES_OF_A_CLIENT)[name])


@pytest.mark.parametrize('is_client', [False, True])
def test_crashed_worker_runs_its_cleanup_but_logs_nothing(
    simulation: Simulation[Shop], caplog: pytest.LogCaptureFixture, *, is_client: bool
) -> None:
    process: Any = simulation.client() if is_client else simulation['n2']
    shop: Shop = process.object(Shop) if is_client else process.machine
    started, errors = [], []

    async def handle(job: str) -> None:
        started.append(job)
        try:
            await asyncio.sleep(60)
        finally:
            try:
                await shop.sales.add(1)
            except Exception as error:
                errors.append(error)
                raise

    process.call(shop.jobs.put('a'))
    process.spawn('worker', shop.jobs.work(handle))
    assert simulation.run_until(lambda: bool(started))
    with caplog.at_level(logging.DEBUG, 'consensual'):
        caplog.clear()
        process.crash()
    assert caplog.messages == []
    assert len(errors) == 1
    assert 'async with Client' not in str(errors[0])
    assert simulation.handler_errors == []
