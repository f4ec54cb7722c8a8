"""The commands of workers: late and repeated ones, and the isolation of suspected poison jobs."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

import pytest

from consensual import Lease, command, context, direct
from consensual.collections import Queue, Retry
from consensual.collections.queue.jobs import DONE, RETURNED, Outcome
from consensual.collections.queue.steps import deliveries
from consensual.raft import RELEASE
from consensual.raft.schedule import state as schedule
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import use_protocol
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


async def crash_workers(cluster, times, workers=2):
    for _ in range(times):
        async with AsyncExitStack() as stack:
            for _ in range(workers):
                lease = await stack.enter_async_context(cluster.lease())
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
        await crash_workers(cluster, losses)
        for _ in range(acquittals):
            await queue.consensual_acquit(2)
        for lease in leases:
            await claim(queue, lease, Retry(attempts=attempts))
        assert await state_of(queue, 2) == state


async def test_repeated_acquittal_is_no_credit_for_later_losses():
    async with serving(1, 2) as (cluster, queue, first, second):
        await crash_workers(cluster, 1)
        for _ in range(2):
            await queue.consensual_acquit(2)
        await crash_workers(cluster, 2)
        await claim(queue, first)
        assert await claim(queue, second) is None


@pytest.mark.parametrize('event', ['report', 'loss', 'acquittal'])
async def test_deferred_suspect_runs_as_soon_as_the_reason_is_gone(event):
    async with serving(1, 2) as (cluster, queue, lease, _):
        await crash_workers(cluster, 2)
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
        await crash_workers(cluster, 2)
        for lease in leases:
            await claim(queue, lease)
        await take(queue, healthy)
        await queue.consensual_release(healthy, RETURNED)
        assert [await state_of(queue, job) for job in (2, 3)] == ['delayed', 'ready']
        assert (await queue.sizes()).ready == 1


async def test_oldest_deferred_suspect_runs_first():
    async with serving(1, 2, 3) as (cluster, queue, running, other):
        await crash_workers(cluster, 2, workers=3)
        for lease in running, other, other:
            await claim(queue, lease)
        await queue.consensual_release(running, DONE)
        assert [await state_of(queue, job) for job in (2, 3)] == ['ready', 'delayed']


async def test_suspect_that_gets_no_timer_stays_ready_in_protocol_7(monkeypatch):
    use_protocol(monkeypatch, 7)
    monkeypatch.setattr(schedule, 'MAX_TIMERS_SIZE', 1)
    async with serving(1, 2) as (cluster, queue, *leases):
        await crash_workers(cluster, 2)
        for lease in leases:
            await claim(queue, lease)
        assert (await state_of(queue, 2), queue.consensual_ledger.next_suspects) == ('ready', {})


async def test_fencing_tokens_grow_after_one_command_has_delivered_several_jobs():
    async with serving(*range(5)) as (_, queue, *leases):
        reports = [(lease, await claim(queue, lease)) for lease in leases]
        first, second = await queue.consensual_exchange(reports, None, goes_on=True)
        assert first[3] < second[3] < (await queue.claim(leases[0])).token


# Nodes of all releases must store the same, so a change below needs a new protocol version.


@dataclass
class Edited(Queue[int]):
    @command
    def drop(self, lease: Lease) -> None:
        for number in self.taken.pop(lease):
            del self.jobs[number]

    @command
    def requeue(self, lease: Lease) -> None:
        self.ready += [(0, number) for number in self.taken.pop(lease)]

    @command
    def claim_after_upgrade(self, lease: Lease) -> float:
        self.consensual_ledger.began_at = 0
        direct(self.consensual_claim)(lease, WORKER, AT_ONCE)
        return context().time


@pytest.mark.parametrize(
    ('protocol', 'postponed', 'starts'), [(6, 0, []), (7, 1, []), (8, 1, [1]), (RELEASE, 1, [1])]
)
async def test_active_protocol_decides_what_is_recorded(protocol, postponed, starts, monkeypatch):
    use_protocol(monkeypatch, protocol)
    async with serving(1, 2) as (_, queue, *leases):
        for lease in leases:
            await claim(queue, lease)
        await queue.consensual_release(lease, Outcome('unreadable', delay=60))
        assert queue.consensual_postponed == postponed
        assert [*queue.consensual_tallies.starts] == starts


async def test_ended_deliveries_leave_only_their_count_behind():
    async with serving(1, 2, 3) as (cluster, queue, _, _):
        async with cluster.lease() as first, cluster.lease() as second:
            await queue.finish(first, (await queue.claim(first)).id)
            for lease in first, second:
                await claim(queue, lease)
            await queue.consensual_release(first, DONE)
            await queue.consensual_postpone(second, 'the quota is full', None)
            assert not any(queue.taken.values())
        ledger = queue.consensual_ledger
        assert (ledger.finished, ledger.released, ledger.holders) == (2, {}, {})


async def test_worker_is_not_asked_for_a_result_that_nobody_keeps():
    async with serving() as (_, queue, lease, _):
        await queue.put(1, key='only a key')
        *_, keeps_result = await queue.consensual_claim(lease, WORKER, AT_ONCE)
        assert not keeps_result


async def test_stale_starts_are_removed_once_they_are_the_majority():
    starts = []
    async with serving(1, 2, 3, 4, queue=Edited()) as (_, queue, first, second):
        await claim(queue, first)
        for _ in range(3):
            await claim(queue, second)
            starts.append([*queue.consensual_tallies.starts])
            await queue.drop(second)
    assert starts == [[1, 2], [1, 2, 3], [1, 4]]


async def test_job_that_the_application_has_requeued_starts_anew():
    async with serving(1, 2, queue=Edited()) as (_, queue, first, second):
        for lease in first, second:
            await queue.claim(lease)
        await queue.requeue(first)
        await queue.claim(first)
        assert [*queue.consensual_tallies.starts] == [2, 1]


async def test_jobs_of_an_earlier_release_age_from_the_first_claim():
    async with serving(1, 2, queue=Edited()) as (_, queue, first, second):
        time = await queue.claim_after_upgrade(first)
        await asyncio.sleep(5)
        await claim(queue, second)
        assert queue.consensual_ledger.began_at == int(time) + 1
