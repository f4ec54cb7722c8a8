"""A holder stops before the next one begins, whatever it does with its cancellation."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pytest

from consensual import InvalidParameters, LeaseLost, LockLost
from consensual.collections import Group, Queue, Semaphore
from consensual.testing import Simulation
from tests.support.objects.clusters import one_node, use_protocol
from tests.support.objects.shelf import in_virtual_time


@dataclass
class Parts:
    jobs: Queue[int] = field(default_factory=Queue)
    permits: Semaphore = field(default_factory=lambda: Semaphore(1))
    group: Group[int] = field(default_factory=Group)


BLOCKS: dict[str, Callable[[Any], Any]] = {
    'lock': lambda cluster: cluster.lock('x'),
    'lock of protocol 2': lambda cluster: cluster.lock('x'),
    'lease': lambda cluster: cluster.lease(),
    'take': lambda cluster: cluster.state.jobs.take(),
    'acquire': lambda cluster: cluster.state.permits.acquire(),
    'join': lambda cluster: cluster.state.group.join('a', 1),
}


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with Simulation(Parts, seed=1, heartbeat=0.5, is_traced=False) as simulation:
        yield simulation


async def drop_one_cancellation() -> None:
    with suppress(asyncio.CancelledError):
        await asyncio.Event().wait()


@in_virtual_time
@pytest.mark.parametrize('kind', BLOCKS)
@pytest.mark.more
async def test_body_is_cancelled_within_the_margin_and_then_until_it_ends(
    kind: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, times = asyncio.get_running_loop().time, []
    if kind == 'lock of protocol 2':
        use_protocol(monkeypatch, 2)

    async def hold() -> None:
        async with BLOCKS[kind](cluster):
            began_at = clock()
            await cluster.node.stop()
            for _ in range(3):
                await drop_one_cancellation()
                times.append(clock() - began_at)
            await asyncio.Event().wait()

    async with one_node(Parts()) as cluster, asyncio.timeout(100):
        if kind == 'take':
            await cluster.state.jobs.put(1)
        with pytest.raises((LeaseLost, LockLost)):
            await hold()
        await asyncio.sleep(30)  # no cancellation follows the block
    assert times == pytest.approx([9, 19, 29], abs=0.1)
    assert caplog.text.count('is being cancelled again') == 3
    assert asyncio.current_task().cancelling() == 0


@pytest.mark.more
def test_holder_that_is_cut_off_cleans_up_and_fails_before_the_next_one(simulation) -> None:
    events = []

    async def hold(cluster: Any) -> None:
        with suppress(LockLost):
            async with cluster.lock('x'):
                events.append('enters')
                try:
                    await asyncio.Event().wait()
                finally:
                    await asyncio.sleep(0.9)
                    events.append('has cleaned up')
        events.append('has failed')

    _, first, second = simulation.start_cluster(3)
    for node in first, second:
        node.call(hold(node.cluster))
        simulation.run(1)
    simulation.isolate(first.name)
    simulation.run(12)
    assert events == ['enters', 'has cleaned up', 'has failed', 'enters']


async def endless_job() -> None:
    await drop_one_cancellation()
    await asyncio.Event().wait()


async def job_whose_cleanup_fails() -> None:
    await drop_one_cancellation()
    raise ConnectionResetError


async def job_after_a_failed_task_group() -> None:
    """On Python 3.11, its task counts as being cancelled from then on."""

    async def fail() -> None:
        raise KeyError

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())
    await asyncio.Event().wait()


with_each_job = pytest.mark.parametrize(
    'work',
    [drop_one_cancellation, endless_job, job_whose_cleanup_fails, job_after_a_failed_task_group],
)


@with_each_job
@pytest.mark.more
def test_job_ends_after_a_pause_and_its_node_competes_again(simulation, work) -> None:
    running = []

    async def serve(node: Any) -> None:
        async def job(_: int) -> None:
            running.append(node.name)
            try:
                await work()
            finally:
                running.remove(node.name)

        await node.cluster.run_exclusively('x', job, every=1, ttl=3)

    _, first, second = simulation.start_cluster(3)
    for node in first, second:
        node.call(serve(node))
        simulation.run(1)
    first.pause(4)
    simulation.run(16)
    assert running == [second.name]
    second.crash()
    simulation.run(5)
    assert first.name in running


@in_virtual_time
@with_each_job
async def test_cancelled_call_ends_without_another_run_and_frees_its_lock(work) -> None:
    tokens = []

    async def job(token: int) -> None:
        tokens.append(token)
        await work()

    async with one_node() as cluster:
        call = asyncio.create_task(cluster.run_exclusively('x', job, every=1, grace=10))
        await asyncio.sleep(1)
        call.cancel()
        await asyncio.wait([call], timeout=11)
        assert (call.cancelled(), len(tokens)) == (True, 1)
        async with cluster.lock('x', timeout=0):
            pass


@in_virtual_time
async def test_cleanup_of_a_job_finishes_if_all_tasks_are_cancelled() -> None:
    """That is how `asyncio.run` ends."""
    tasks, has_cleaned_up = [], asyncio.Event()

    async def job(_: int) -> None:
        tasks.append(asyncio.current_task())
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(9)
            has_cleaned_up.set()

    async with one_node() as cluster:
        tasks.append(asyncio.create_task(cluster.run_exclusively('x', job)))
        await asyncio.sleep(1)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    assert (tasks[0].cancelled(), has_cleaned_up.is_set()) == (True, True)


@pytest.mark.parametrize(
    ('options', 'is_cut_off', 'expected'),
    [
        pytest.param({}, False, [0, 60, 70], marks=pytest.mark.more),
        ({'grace': 2}, False, [0, 2, 12]),
        ({}, True, [0, 8, 18]),  # the lock is lost after 8 s
        ({'grace': 12}, True, [0, 8, 18]),
    ],
)
@in_virtual_time
async def test_job_has_its_grace_only_while_it_holds_the_lock(
    options, is_cut_off, expected
) -> None:
    clock = asyncio.get_running_loop().time
    times = []

    async def job(_: int) -> None:
        for _ in expected:
            await drop_one_cancellation()
            times.append(clock())

    async with one_node() as cluster:
        call = asyncio.create_task(cluster.run_exclusively('x', job, **options))
        await asyncio.sleep(1)
        call.cancel()
        if is_cut_off:
            await cluster.node.stop()
        await asyncio.wait([call])
    assert [round(each - times[0]) for each in times] == expected


@in_virtual_time
async def test_long_cleanup_is_warned_of_once_and_completes(caplog) -> None:
    warnings = []

    async def job(_: int) -> None:
        await drop_one_cancellation()
        caplog.clear()
        for _ in range(3):
            await asyncio.sleep(9)
            warnings.append(sum(each.levelname == 'WARNING' for each in caplog.records))

    async with one_node() as cluster:
        call = asyncio.create_task(cluster.run_exclusively('x', job))
        await asyncio.sleep(1)
        call.cancel()
        await asyncio.wait([call])
    assert warnings == [0, 1, 1]


@in_virtual_time
@pytest.mark.parametrize('grace', [0, -1, float('nan'), None])
async def test_invalid_grace_is_refused(grace) -> None:
    async with one_node() as cluster:
        with pytest.raises(InvalidParameters, match='grace'):
            await cluster.run_exclusively('x', asyncio.sleep, grace=grace)
