"""`consensual status` and the dashboard show the same figures as each collection's queries."""

import asyncio
from dataclasses import dataclass, field

import pytest

from consensual.collections import Barrier, Cron, Dict, Group, List, Queue, Schedule, Semaphore, Set
from tests.support.objects.workers import one_node

pytestmark = [pytest.mark.asyncio, pytest.mark.looptime]


def shown(cluster):
    (root,) = (part for part in cluster.node.overview().parts if not part.path)
    return root.sizes


async def test_lease_whose_job_is_done_is_no_taken_job():
    async with one_node(queue := Queue[int]()) as cluster, cluster.lease() as lease:
        await queue.put_many([1, 2])
        first, second = await queue.claim(lease), await queue.claim(lease)
        for delivery, left in (first, 1), (second, 0):
            assert shown(cluster)['taken'] == left + 1
            await queue.finish(lease, delivery.id)
            assert shown(cluster) == {'jobs': left, **vars(await queue.sizes())}


async def test_cancelled_job_is_not_ready_and_a_subclass_keeps_its_own_sizes():
    @dataclass(kw_only=True)
    class Mails(Queue[int]):
        senders: list[str] = field(default_factory=lambda: ['a'])

    async with one_node(queue := Mails()) as cluster:
        await queue.put_many([*range(10)])
        await queue.cancel(5)
        assert shown(cluster) == {'jobs': 9, 'senders': 1, **vars(await queue.sizes())}


async def test_failed_job_counts_among_the_jobs_and_has_its_age_in_minutes():
    async with one_node(queue := Queue[int](max_attempts=1)) as cluster:
        await queue.put_many([1, 2])
        with pytest.raises(ZeroDivisionError):
            async with queue.take() as number:
                _ = number / 0
        assert shown(cluster) == {'jobs': 2, 'ready': 1, 'delayed': 0, 'taken': 0, 'failed': 1}
        await asyncio.sleep(125)
        _, [row] = (await queue.consensual_tabulate(cluster.node.overview().time))['Failed jobs']
        assert row['failed'] == '2 min ago'


async def test_retrying_job_is_listed_before_later_jobs_that_are_only_delayed():
    async with one_node(queue := Queue[int](retry_delay=600)) as cluster:
        await queue.put(1)
        with pytest.raises(ZeroDivisionError):
            async with queue.take() as number:
                _ = number / 0
        for _ in range(20):
            await queue.put(2, delay=7200.5)
        tables = await queue.consensual_tabulate(cluster.node.overview().time)
    count, rows = tables['Retrying and delayed jobs']
    assert (count, len(rows), rows[0]['id'], rows[1]['due in']) == (21, 20, '1', '2 h')


async def test_semaphore_shows_permits():
    async with one_node(permits := Semaphore(5)) as cluster, permits.acquire(3):
        assert shown(cluster) == {'held': 5 - await permits.free()}


async def test_group_shows_members_that_share_a_lease():
    async with one_node(group := Group[int]()) as cluster, cluster.lease() as lease:
        for name in 'ab':
            await group.claim(lease, name, 0)
        assert shown(cluster) == dict.fromkeys(['values', 'names'], len(await group.members()))


async def test_barrier_shows_completed_rounds_and_waiting_callers():
    async with (
        one_node(barrier := Barrier(2)) as cluster,
        cluster.lease() as a,
        cluster.lease() as b,
        cluster.lease() as c,
    ):
        for lease in a, b, c:
            number = await barrier.arrive(lease)
            assert shown(cluster)['waiting'] == await barrier.waiting()
        assert shown(cluster)['rounds'] == number == 1


@pytest.mark.parametrize(
    ('cls', 'method', 'items'),
    [
        (Dict[str, int], 'update', {'a': 1}),
        (Set[int], 'update', [1, 1]),
        (List[int], 'extend', [1]),
    ],
)
async def test_container_shows_its_size(cls, method, items):
    async with one_node(container := cls()) as cluster:
        await getattr(container, method)(items)
        assert shown(cluster) == {'data': await container.size()} == {'data': 1}


async def test_cron_shows_its_schedules():
    stop = asyncio.Event()
    async with one_node(cron := Cron()) as cluster:
        task = asyncio.create_task(cron.run(Schedule('job', '0 0 29 2 *', repr), stop=stop))
        async for schedules in cluster.watch(cron.schedules):
            if schedules:
                break
        assert shown(cluster) == {'entries': len(schedules)}
        stop.set()
        await task
