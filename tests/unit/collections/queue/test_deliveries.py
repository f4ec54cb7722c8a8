"""The commands of workers: late and repeated ones, and the isolation of suspected poison jobs."""

from contextlib import asynccontextmanager

import pytest

from consensual.collections import Queue, Retry
from consensual.collections.queue.jobs import DONE, RETURNED
from consensual.collections.queue.steps import deliveries
from tests.support.marks import in_virtual_time
from tests.support.objects.workers import Audited, one_node

pytestmark = in_virtual_time

AT_ONCE = Retry(delay=0, attempts=10)
WORKER = 1


@asynccontextmanager
async def serving(*items, queue=None):
    """Yield a cluster, its queue with those jobs, and two leases. The jobs' ids count from 1."""
    async with (
        one_node(queue or Queue[int]()) as cluster,
        cluster.lease(ttl=600) as first,
        cluster.lease(ttl=600) as second,
    ):
        await cluster.state.put_many([*items])
        yield cluster, cluster.state, first, second


async def claim(queue, lease, retry=AT_ONCE):
    """Return the token of the job that the lease gets, or None."""
    assignment = await queue.consensual_claim(lease, WORKER, retry)
    return assignment and assignment[3]


async def state_of(queue, job):
    return (await queue.status(job)).state


async def crash_two_workers(cluster, times):
    for _ in range(times):
        async with cluster.lease() as first, cluster.lease() as second:
            for lease in first, second:
                assert await cluster.state.consensual_claim(lease, lease, AT_ONCE)


@pytest.mark.parametrize(('goes_on', 'state'), [(True, 'taken'), (False, 'ready')])
async def test_repeated_report_does_not_finish_the_next_job(goes_on, state):
    async with serving(1, 2) as (_, queue, lease, _):
        report = [(lease, await claim(queue, lease))]
        held = await queue.consensual_exchange(report, None, goes_on)
        assert await queue.consensual_exchange(report, None, goes_on) == held
        assert await state_of(queue, 2) == state


@pytest.mark.parametrize('is_for_quota', [False, True])
async def test_claim_that_arrives_after_the_release_takes_no_job(is_for_quota):
    async with serving(1) as (_, queue, lease, _):
        if is_for_quota:
            await queue.consensual_postpone(lease, 'the quota is full', None)
        else:
            await queue.consensual_release(lease, RETURNED)
        assert (await claim(queue, lease), await state_of(queue, 1)) == (None, 'ready')


async def test_lease_cannot_finish_the_job_of_another():
    async with serving(1) as (_, queue, holder, other):
        await queue.claim(holder)
        await queue.finish(other, 1)
        assert await state_of(queue, 1) == 'taken'


async def test_overridden_finish_runs_only_for_a_job_that_claim_has_delivered():
    async with serving(1, 2, queue=Audited()) as (_, queue, first, second):
        await claim(queue, first)
        await queue.claim(second)
        for lease in first, second:
            await queue.consensual_release(lease, DONE)
        assert (queue.calls, queue.jobs) == (['claim', 'finish'], {})


async def test_exchange_hands_out_no_further_job_once_its_result_is_full(monkeypatch):
    async with serving(1, 2, 3, 4) as (_, queue, *leases):
        monkeypatch.setattr(deliveries, 'MAX_EXCHANGE_SIZE', queue.jobs[3].size)
        reports = [(lease, await claim(queue, lease)) for lease in leases]
        await queue.consensual_exchange(reports, None, goes_on=True)
        assert [await state_of(queue, job) for job in (3, 4)] == ['taken', 'ready']


@pytest.mark.parametrize(
    ('losses', 'acquittals', 'attempts', 'state'),
    [
        (1, 0, 3, 'taken'),
        (1, 0, 2, 'delayed'),
        (2, 0, 10, 'delayed'),
        (2, 1, 10, 'taken'),
        (3, 1, 10, 'delayed'),
    ],
)
async def test_worker_runs_only_one_suspect_at_a_time(losses, acquittals, attempts, state):
    async with serving(1, 2) as (cluster, queue, *leases):
        await crash_two_workers(cluster, losses)
        for _ in range(acquittals):
            await queue.consensual_acquit(2)
        for lease in leases:
            await claim(queue, lease, Retry(attempts=attempts))
        assert await state_of(queue, 2) == state


async def test_repeated_acquittal_is_no_credit_for_later_losses():
    async with serving(1, 2) as (cluster, queue, first, second):
        await crash_two_workers(cluster, 1)
        for _ in range(2):
            await queue.consensual_acquit(2)
        await crash_two_workers(cluster, 2)
        await claim(queue, first)
        assert await claim(queue, second) is None


@pytest.mark.parametrize('event', ['report', 'loss', 'acquittal'])
async def test_deferred_suspect_runs_as_soon_as_the_reason_is_gone(event):
    async with serving(1, 2) as (cluster, queue, lease, _):
        await crash_two_workers(cluster, 2)
        async with cluster.lease() as running:
            await claim(queue, running, Retry())
            assert await claim(queue, lease) is None
            if event == 'report':
                await queue.consensual_release(running, DONE)
            elif event == 'acquittal':
                await queue.consensual_acquit(2)
            assert await state_of(queue, 2) == ('delayed' if event == 'loss' else 'ready')
            assert (2 in queue.consensual_ledger.next_suspects) == (event == 'loss')
        assert await state_of(queue, 2) == 'ready'
        assert await claim(queue, lease)


@pytest.mark.parametrize('take', [claim, lambda queue, lease: queue.claim(lease)])
async def test_end_of_a_healthy_job_does_not_admit_a_second_suspect(take):
    async with serving(1, 2, 3) as (cluster, queue, *leases), cluster.lease() as healthy:
        await crash_two_workers(cluster, 2)
        for lease in leases:
            await claim(queue, lease)
        await take(queue, healthy)
        await queue.consensual_release(healthy, RETURNED)
        assert [await state_of(queue, job) for job in (2, 3)] == ['delayed', 'ready']
