"""`PostponeJob` runs a job again later, without using an attempt."""

import asyncio
import logging
import pickle
from datetime import timedelta
from math import inf, nan

import pytest

from consensual import Metric
from consensual.collections import (
    FailJob,
    JobStatus,
    PostponeJob,
    Queue,
    Retry,
    RetryJob,
    current_delivery,
)
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import use_protocol
from tests.support.objects.workers import Audited, now, one_node, working

pytestmark = in_virtual_time


def count_postponements(cluster):
    metrics = (each for each in cluster.node.measure_parts() if isinstance(each, Metric))
    return next(each.value for each in metrics if each.name.endswith('queue_postponed_total'))


@pytest.mark.parametrize('cls', [Queue[int], Audited])
async def test_postponing_uses_no_attempt_and_has_no_limit(cls, caplog):
    caplog.set_level(logging.INFO, 'consensual')
    seen = []

    async def handle(_):
        seen.append((round(now() - start), current_delivery().attempt))
        if len(seen) <= 6:
            raise PostponeJob(7, 'not yet')
        return 'ok'

    queue = cls(retry_delay=99)
    async with one_node(queue) as cluster, working(queue, handle, retry=Retry(attempts=1)):
        start = now()
        job = await queue.put(1, key='a', keep=9)
        await asyncio.sleep(20)
        assert await queue.status(job) == JobStatus('delayed', 0, 'PostponeJob: not yet')
        assert await queue.put(2, key='a') == job
        assert await queue.wait(job) == JobStatus('done', 1, 'PostponeJob: not yet', 'ok')
        await asyncio.sleep(10)
        assert (queue.consensual_ledger.retried, count_postponements(cluster)) == (0, 6)
        assert (queue.consensual_size, queue.consensual_tallies.errors) == (0, 0)
    assert seen == [(7 * count, 1) for count in range(7)]
    assert 'job 1 is postponed by 7 s: PostponeJob: not yet' in caplog.text
    assert max(record.levelno for record in caplog.records) == logging.INFO


async def test_job_without_a_delay_does_not_starve_those_behind_it():
    async def handle(item):
        if item == 'first':
            raise PostponeJob(0)

    async with one_node(queue := Queue[str]()), working(queue, handle):
        _, second = await queue.put_many(['first', 'second'], keep=9)
        assert await queue.wait(second, timeout=1) == JobStatus('done', 1)


async def test_queue_chooses_the_delay_until_the_protocol_version_is_active(monkeypatch):
    use_protocol(monkeypatch, 6)
    times = []

    async def handle(_):
        times.append(now())
        if len(times) < 4:
            raise PostponeJob(600)

    async with one_node(queue := Queue[int]()) as cluster:
        job = await queue.put(1, keep=9)
        async with working(queue, handle, retry=Retry(attempts=1)):
            assert await queue.wait(job) == JobStatus('done', 1)
        assert count_postponements(cluster) == 0
    assert 1 + 2 + 4 <= times[-1] - times[0] <= (1 + 2 + 4) * 1.5


@pytest.mark.parametrize('retry', [None, Retry()])
async def test_take_postpones_and_lets_the_exception_propagate(retry):
    async with one_node(queue := Queue[int]()):
        job = await queue.put(1)
        with pytest.raises(PostponeJob):
            async with queue.take(retry=retry):
                raise PostponeJob(60)
        assert await queue.status(job) == JobStatus('delayed', 0, 'PostponeJob')


async def test_postponing_keeps_the_policy_of_the_last_failure():
    async with one_node(queue := Queue[int]()):
        job = await queue.put(1)
        steps = (OSError(), Retry(delay=0, attempts=2)), (PostponeJob(1), None), (OSError(), None)
        for error, retry in steps:
            with pytest.raises(type(error)):
                async with queue.take(retry=retry):
                    raise error
        assert (await queue.wait(job, timeout=5)).state == 'failed'


@pytest.mark.parametrize(
    ('other', 'used', 'delay'),
    [
        (ExceptionGroup('', [PostponeJob(90)]), 0, 90),
        (OSError(), 1, 5),
        (RetryJob(9), 1, 9),
        (FailJob(), 1, 5),
    ],
)
async def test_group_postpones_only_if_all_its_members_do(other, used, delay):
    times = []

    async def handle(_):
        times.append(now())
        raise ExceptionGroup('', [PostponeJob(60), other])

    async with one_node(queue := Queue[int]()), working(queue, handle, retry=Retry(spread=0)):
        job = await queue.put(1)
        await asyncio.sleep(0.5)
        assert (await queue.status(job)).attempts == used
        await asyncio.sleep(delay)
    assert times[1] - times[0] == pytest.approx(delay, abs=0.2)


async def test_delay_is_a_number_of_seconds():
    assert [PostponeJob(each).delay for each in (-1, 0, '120')] == [0.1, 0.1, 120]
    for delay in nan, inf, 1e9, 'not ready':
        with pytest.raises(ValueError, match=r'invalid delay|could not convert'):
            PostponeJob(delay)
    with pytest.raises(TypeError):
        PostponeJob(timedelta(minutes=1))


async def test_exception_can_come_from_another_process():
    copy = pickle.loads(pickle.dumps(PostponeJob(5, 'x')))  # noqa: S301
    assert (copy.delay, copy.reason) == (5, 'x')
