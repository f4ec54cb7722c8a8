"""Watches, conditions and calls with `unless` cannot take the places of each other."""

import asyncio
from dataclasses import dataclass, field

import pytest

from consensual import TooLarge, TooManyWaiting, command, query
from consensual.collections import Queue
from consensual.testing import Simulation

NODE_LIMIT = 'consensual.raft.driver.requests.watches.LIMIT'
CLIENT_LIMIT = 'consensual.http.client.watches.WATCH_LIMIT'


@dataclass
class Depot:
    jobs: Queue[str] = field(default_factory=lambda: Queue(max_size=2))
    endless: Queue[str] = field(default_factory=Queue)
    level: int = 0

    @command
    def rise(self) -> None:
        self.level += 1

    @command(when=lambda self, level: self.level >= level)
    def reach(self, level: int) -> None:
        pass

    @command(when=lambda self: self.level < 0, unless=lambda self, level: self.level == level)
    def meet(self, level: int) -> None:
        pass

    @query
    def read(self) -> int:
        return self.level


@pytest.fixture
def simulation():
    with Simulation(Depot, heartbeat=0.5, is_watched=False, is_traced=False) as simulation:
        simulation.start_cluster(1)
        yield simulation


@pytest.fixture(params=['node', 'client', 'client of a full node'])
def run(request, simulation, monkeypatch):
    """Runs a program with a handle that has three places of each kind."""
    monkeypatch.setattr(CLIENT_LIMIT if request.param == 'client' else NODE_LIMIT, 3)
    process = simulation.leader if request.param == 'node' else simulation.client()
    handle = process.cluster if request.param == 'node' else process

    async def limited(main):
        async with asyncio.timeout(20):
            await main(handle, handle.object(Depot))

    return lambda main: process.call(limited(main)).result()


async def start(calls):
    tasks = [asyncio.create_task(each) for each in calls]
    await asyncio.sleep(1)
    return tasks


async def next_change(handle, depot):
    levels = handle.watch(depot.read)
    await anext(levels)
    return await anext(levels)


async def take(depot, count):
    items = []
    for _ in range(count):
        async with depot.jobs.take() as item:
            items.append(item)
    return items


def put_with_keys(queue, count):
    return [queue.put(str(number), key=str(number)) for number in range(count)]


def test_each_kind_has_its_places_and_a_call_that_need_not_wait_needs_none(run):
    async def main(handle, depot):
        await start(put_with_keys(depot.jobs, 12))
        watches = await start(next_change(handle, depot) for _ in range(4))
        conditions = await start(depot.reach(level) for level in (1, 2, 3))  # one is for `put`
        assert isinstance(watches.pop().exception(), TooManyWaiting)
        assert isinstance(conditions.pop().exception(), TooManyWaiting)
        assert await anext(handle.watch(depot.read)) == 0
        assert await depot.jobs.put('a duplicate', key='0') == 1
        assert len({*await asyncio.gather(*put_with_keys(depot.endless, 12))}) == 12
        await depot.rise()
        await depot.rise()
        await asyncio.gather(*watches, *conditions)

    run(main)


@pytest.mark.parametrize('cancelled', [(), range(2, 8), range(3, 14, 2)])
def test_keyed_puts_beyond_the_places_all_enter_a_full_queue(run, cancelled):
    async def main(_, depot):
        puts = dict(enumerate(await start(put_with_keys(depot.jobs, 14))))
        for number in cancelled:
            puts.pop(number).cancel()
        assert sorted(map(int, await take(depot, len(puts)))) == [*puts]
        await asyncio.gather(*puts.values())

    run(main)


def test_waiting_call_goes_on_as_soon_as_its_own_exemption_holds(run):
    async def main(_, depot):
        calls = await start(depot.meet(level) for level in (4, 3, 2, 1))
        await depot.rise()
        await calls.pop()
        assert not any(each.done() for each in calls)

    run(main)


@pytest.mark.more
def test_oversized_argument_is_refused_at_once_although_the_queue_is_full(run):
    async def main(_, depot):
        await start(depot.jobs.put('small') for _ in range(3))
        with pytest.raises(TooLarge):
            await asyncio.wait_for(depot.jobs.put('x' * 9_000_000), 0.001)

    run(main)


@pytest.mark.more
@pytest.mark.parametrize(('count', 'size'), [(1100, 1), (100, 100_000)])
def test_client_with_all_its_watches_and_many_keyed_puts_still_takes_jobs(simulation, count, size):
    async def main():
        depot = client.object(Depot)
        await start(put_with_keys(depot.jobs, 2))
        waiting = await start(next_change(client, depot) for _ in range(1024))
        waiting += await start(depot.jobs.put('x' * size, key=f'k{n}') for n in range(count))
        assert not any(each.done() for each in waiting)
        assert len(await asyncio.wait_for(take(depot, 4), 3)) == 4

    client = simulation.client()
    client.call(main()).result()
