"""A worker warns if it does nothing but postpone the same jobs."""

import asyncio

import pytest

from consensual.collections import PostponeJob, Queue
from consensual.collections.queue.worker.starvation import StarvationDetector
from consensual.testing import Simulation
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import one_node, working


def find_warnings(jobs):
    """Postpone one job each second, and return the times of the warnings. None ends the streak."""
    detector, times = StarvationDetector(), []
    for now, job in enumerate(jobs):
        if job is None:
            detector.end_streak()
        elif detector.add_postponement(job, now):
            times.append(now)
    return times


def test_streak_is_reported_once_a_minute_after_it_has_reached_its_last_job():
    assert find_warnings([1, 2, 3] * 100) == [62]


@pytest.mark.parametrize('jobs', [range(300), [300, *range(300)]], ids=['in order', 'urgent first'])
def test_streak_that_reaches_further_jobs_is_not_reported(jobs):
    assert find_warnings(jobs) == []


def test_time_of_an_earlier_streak_does_not_count():
    assert find_warnings([*[2, 1] * 25, None] * 5) == []


def test_streak_is_not_reported_again_after_it_has_met_another_workers_job():
    assert find_warnings([*[1] * 99, *[2] * 99]) == [60]


def test_each_streak_is_reported():
    assert find_warnings([*[1] * 99, None] * 2) == [60, 160]


async def handle(item):
    await asyncio.sleep(5)
    if item is not None:
        raise PostponeJob(item)


@pytest.mark.more
@in_virtual_time
@pytest.mark.parametrize(
    ('delays', 'priority', 'warnings', 'has_run'),
    [
        pytest.param([6] * 3, 0, 1, True, id='a job that keeps returning lets other jobs pass'),
        pytest.param([6] * 3, 1, 1, True, id='a lower priority lets other jobs pass'),
        pytest.param([20] * 3, 0, 0, True, id='time to spare'),
        pytest.param([3600] * 16, 0, 0, True, id='each job is postponed once'),
    ],
)
async def test_worker_warns_once_if_postponed_jobs_fill_it(
    delays, priority, warnings, has_run, caplog
):
    async with one_node(queue := Queue[int | None]()):
        await queue.put_many(delays, priority=priority)
        later = await queue.put(None)
        async with working(queue, handle, ttl=1000):
            await asyncio.sleep(100)
        assert ((await queue.status(later)).state == 'gone') == has_run
    assert ['only postponed' in text for text in caplog.messages] == [True] * warnings


@pytest.mark.more
@in_virtual_time
async def test_worker_that_also_finishes_jobs_does_not_warn(caplog):
    async with one_node(queue := Queue[int | None]()):
        await queue.put_many([6, *[None] * 9])
        async with working(queue, handle, ttl=1000):
            await asyncio.sleep(100)
    assert caplog.messages == []


@pytest.mark.more
def test_outage_does_not_count_as_time_spent_on_postponed_jobs(caplog):
    with Simulation(
        Queue[int | None], heartbeat=1, is_traced=False, is_watched=False
    ) as simulation:
        [node] = simulation.start_cluster(1)
        node.call(node.machine.put_many([6] * 3)).result()
        simulation.client(main=lambda client: client.object(Queue[int | None]).work(handle))
        simulation.run(22)
        node.crash()
        simulation.run(70)
        node.restart()
        simulation.run(50)
        assert 'only postponed' not in caplog.text
        simulation.run(60)
        assert 'only postponed' in caplog.text
