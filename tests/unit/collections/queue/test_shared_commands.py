"""Simultaneous reports share a command, and simultaneous puts with keys share their checks."""

import asyncio

import pytest

from consensual.collections import FailJob, JobStatus, Queue
from consensual.raft import RELEASE
from tests.support.objects.clusters import use_protocol
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import one_node, working


async def finish_together(results):
    """Return the status of a job for each result or error, and the commands of their reports."""
    all_running = asyncio.Barrier(len(results) + 1)

    async def handle(position):
        await all_running.wait()
        if isinstance(results[position], Exception):
            raise results[position]
        return results[position]

    async with one_node(Queue[int]()) as cluster:
        queue = cluster.state
        numbers = [await queue.put(position, keep=600) for position in range(len(results))]
        async with working(queue, handle, concurrency=len(results), ttl=600):
            await asyncio.sleep(1)
            before = cluster.node.status.last_count
            await all_running.wait()
            ends = [await queue.wait(number, timeout=5) for number in numbers]
            return ends, cluster.node.status.last_count - before


@pytest.mark.parametrize(('protocol', 'commands'), [(4, 4), (5, 1), (RELEASE, 1)])
@in_virtual_time
async def test_results_and_failures_share_a_command_from_protocol_5(
    protocol, commands, monkeypatch
):
    use_protocol(monkeypatch, protocol)
    expected = [
        JobStatus('done', 1, result='a'),
        JobStatus('failed', 1, 'FailJob: no'),
        JobStatus('done', 1),
        JobStatus('done', 1, result=[2]),
    ]
    assert await finish_together(['a', FailJob('no'), None, [2]]) == (expected, commands)


@in_virtual_time
async def test_result_that_is_not_json_fails_only_its_own_job():
    (first, spoilt, last), _ = await finish_together([1, object(), None])
    assert (first, last) == (JobStatus('done', 1, result=1), JobStatus('done', 1))
    assert (spoilt.state, spoilt.attempts) == ('failed', 1)


@in_virtual_time
async def test_results_that_are_too_large_only_together_are_kept():
    results = ['a' * 600_000, 'b' * 600_000]
    ends, _ = await finish_together(results)
    assert ends == [JobStatus('done', 1, result=each) for each in results]


@in_virtual_time
async def test_known_key_at_the_end_of_a_burst_does_not_wait_when_the_queue_fills():
    async with one_node(Queue[int](max_size=6)) as cluster:
        queue = cluster.state
        puts = [asyncio.create_task(queue.put(key, key=str(key))) for key in [*range(20), 0]]
        assert await asyncio.wait_for(puts[-1], 1) == await puts[0]
        items = []
        for _ in range(20):
            async with queue.take(timeout=60) as item:
                items.append(item)
        assert sorted(items) == [*range(20)]
        assert len({*await asyncio.gather(*puts)}) == 20
