"""`Queue.list_jobs` returns each job once, in pages of a bounded size."""

import tracemalloc
from dataclasses import dataclass, field
from random import Random

import pytest

from consensual import command, direct
from consensual.collections import JobPage, Queue
from consensual.collections.queue.jobs import Job
from consensual.collections.queue.steps.listing import MAX_JOBS, PAGE_SIZE
from consensual.raft import RELEASE
from tests.support.objects.clusters import use_protocol
from tests.support.objects.job_steps import fail_next
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import one_node


async def read_ids(queue, state=None, limit=100):
    pages = [await queue.list_jobs(state, limit=limit)]
    while pages[-1].next_after is not None:
        pages.append(await queue.list_jobs(state, pages[-1].next_after, limit))
    return [[job.id for job in page.jobs] for page in pages]


@in_virtual_time
async def test_each_job_is_listed_in_its_state_by_id():
    async with one_node(Queue[bytes]()) as cluster:
        queue = cluster.state
        assert await queue.list_jobs() == JobPage([], None)
        for delay in 0, 0, 0, 600, 0, 0, 0:
            await queue.put(b'\xff', delay=delay)
        await fail_next(queue)
        await fail_next(queue)
        await queue.cancel(6)
        async with queue.take():
            await queue.retry_failed(1)
            assert await read_ids(queue, limit=3) == [[1, 2, 3], [4, 5, 7]]
            assert await read_ids(queue, 'ready', 2) == [[1, 5], [7]]
            [failed] = (await queue.list_jobs('failed')).jobs
            [taken] = (await queue.list_jobs('taken')).jobs
            [delayed] = (await queue.list_jobs('delayed')).jobs
        with pytest.raises(ValueError, match='at least 1'):
            await queue.list_jobs(limit=0)
    assert (failed.id, failed.item, failed.error) == (2, b'\xff', 'FailJob: no address')
    assert (taken.id, taken.state, taken.attempts, taken.ready_at) == (3, 'taken', 1, None)
    assert (delayed.id, round(delayed.ready_at - failed.failed_at)) == (4, 600)


@pytest.mark.parametrize('protocol', [3, 4, 5, RELEASE])
@in_virtual_time
async def test_page_ends_with_the_job_that_fills_it(protocol, monkeypatch):
    use_protocol(monkeypatch, protocol)
    async with one_node(Queue[str]()) as cluster:
        for size in 2 * PAGE_SIZE, PAGE_SIZE // 2, PAGE_SIZE // 2, 1:
            await cluster.state.put('x' * size)
        assert await read_ids(cluster.state) == [[1], [2, 3], [4]]


class Growing(Queue[str]):
    @command
    def grow(self) -> None:
        for job in self.jobs.values():
            job.item *= PAGE_SIZE


@in_virtual_time
async def test_items_that_the_application_has_changed_count_with_their_present_size():
    async with one_node(Growing()) as cluster:
        for item in 'ab':
            await cluster.state.put(item)
        await cluster.state.grow()
        assert await read_ids(cluster.state) == [[1], [2]]


@dataclass
class Letter:
    text: str = field(repr=False)


@in_virtual_time
async def test_items_count_with_the_fields_that_their_repr_hides():
    async with one_node(Queue[Letter]()) as cluster:
        await cluster.state.put_many([Letter('x' * (PAGE_SIZE // 2))] * 3)
        assert await read_ids(cluster.state) == [[1, 2], [3]]


def test_no_limit_makes_a_page_longer_than_the_maximum():
    queue = Queue[int]()
    for item in range(MAX_JOBS + 1):
        direct(queue.put)(item)
    assert direct(queue.list_jobs)(limit=10**9).next_after == MAX_JOBS


@pytest.mark.parametrize('after', [0, 2500, 4990])
def test_page_has_the_lowest_ids_in_whatever_order_the_jobs_have_failed(after):
    numbers = Random(1).sample(range(1, 5001), 5000)
    queue = Queue[int](failed={number: Job(0, 0) for number in numbers})
    page = direct(queue.list_jobs)('failed', after)
    assert [job.id for job in page.jobs] == sorted(numbers)[after : after + 100]


@pytest.mark.parametrize('after', [0, 10_000, 29_998])
def test_page_of_a_backlog_does_not_copy_its_ids(after):
    numbers = range(10_001, 30_001)
    queue = Queue[int](jobs=dict.fromkeys(numbers, Job(0, 0)))
    direct(queue.list_jobs)('failed')  # prepares the types
    tracemalloc.start()
    try:
        page = direct(queue.list_jobs)('ready', after, 3)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert [job.id for job in page.jobs] == [each for each in numbers if each > after][:3]
    assert peak < 8 * len(numbers)
