"""Watches get a bounded share of a node's time."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from consensual import TooManyWaiting, query
from tests.support.marks import needs_virtual_time
from tests.support.objects.clusters import one_node
from tests.support.objects.shelf import Shelf, collect, in_virtual_time


class Bench:
    """Queries that take virtual time. `costs` has the seconds of each, by name."""

    def __init__(self, costs: dict[str, float]) -> None:
        self.costs, self.spent, self.runs = costs, 0.0, Counter[str]()
        self.values: dict[str, list[int]] = {name: [] for name in costs}
        self.pauses: list[float] = []  # the next runs take these seconds instead

    @asynccontextmanager
    async def watch(self) -> AsyncIterator[Any]:
        bench, loop = self, asyncio.get_running_loop()

        class SlowShelf(Shelf):
            @query
            def read(self, name: str) -> int:
                bench.runs[name] += 1
                bench.spent += bench.pauses.pop() if bench.pauses else bench.costs[name]
                return self.stock

        with pytest.MonkeyPatch.context() as patch:
            clock = loop.time
            patch.setattr(loop, 'time', lambda: clock() + self.spent)
            async with one_node(SlowShelf()) as cluster, asyncio.TaskGroup() as group:
                tasks = [
                    group.create_task(collect(cluster.watch(cluster.state.read, name), values))
                    for name, values in self.values.items()
                ]
                await asyncio.sleep(5)
                yield cluster
                for task in tasks:
                    task.cancel()


async def count_up(cluster: Any, count: int) -> None:
    for _ in range(count):
        await cluster.state.add(1)
        await asyncio.sleep(0.02)


@in_virtual_time
async def test_renewal_runs_no_watch() -> None:
    async with (bench := Bench({'a': 0})).watch() as cluster:
        bench.runs.clear()
        async with cluster.lease(ttl=1):
            await asyncio.sleep(2)
            assert not bench.runs


@in_virtual_time
@pytest.mark.parametrize(('count', 'cost', 'burst'), [(1, 0.05, 0.1), (30, 0.0009, 0.25)])
@pytest.mark.more
@needs_virtual_time
async def test_watches_get_a_tenth_of_the_time_and_the_newest_state(count, cost, burst) -> None:
    bench = Bench({str(number): cost for number in range(count)})
    async with bench.watch() as cluster:
        clock = asyncio.get_running_loop().time
        began_at, before = clock(), bench.spent
        await count_up(cluster, 40)
        assert bench.spent - before < burst + (clock() - began_at) / 10
        await asyncio.sleep(1)
        assert {values[-1] for values in bench.values.values()} == {40}


@in_virtual_time
@needs_virtual_time
async def test_slow_watch_is_a_problem_but_does_not_delay_a_quick_one() -> None:
    async with (bench := Bench({'slow': 0.2, 'quick': 0.0001})).watch() as cluster:
        await count_up(cluster, 20)
        assert bench.values['quick'] == [*range(21)]
        assert 'watches' in [problem.kind for problem in cluster.node.problems()]
        await asyncio.sleep(8)
        assert 'watches' not in [problem.kind for problem in cluster.node.problems()]


@in_virtual_time
@needs_virtual_time
async def test_pause_of_the_process_during_a_quick_watch_does_not_delay_it() -> None:
    async with (bench := Bench({'a': 0})).watch() as cluster:
        bench.pauses.append(3)
        await count_up(cluster, 5)
        await asyncio.sleep(0.02)
        assert bench.values['a'][-1] == 5


@in_virtual_time
async def test_refused_watch_is_a_problem(monkeypatch) -> None:
    monkeypatch.setattr('consensual.raft.driver.requests.watches.LIMIT', 0)
    async with one_node(Shelf()) as cluster:
        counts = cluster.watch(cluster.state.count)
        await anext(counts)
        with pytest.raises(TooManyWaiting):
            await anext(counts)
        assert 'watches' in [problem.kind for problem in cluster.node.problems()]
