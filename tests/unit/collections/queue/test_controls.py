"""An operator pauses a queue, ends delays, and drops failed jobs by their age."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta

import pytest

from consensual import (
    InvalidParameters,
    Metric,
    Overloaded,
    ProcessorFailed,
    command,
    direct,
    with_timeout,
)
from consensual.collections import JobStatus, Queue, QueueSizes, Retry
from consensual.collections import queue as queue_module
from consensual.raft import RELEASE
from tests.support.objects.job_steps import fail_next
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import Audited, now, one_node, working
from tests.unit.collections.queue.histories import Failure, Replica, SelfStored
from tests.unit.collections.queue.sites import QUOTA, Site, serving


def read_metric(cluster, name):
    metrics = (each for each in cluster.node.measure_parts() if isinstance(each, Metric))
    return next(metric.value for metric in metrics if metric.name == name)


# Pausing.


@in_virtual_time
async def test_pause_lets_running_jobs_finish_and_starts_no_others():
    started = []

    async def handle(item):
        started.append(item)
        await asyncio.sleep(10)

    async with one_node(queue := Queue[int]()), working(queue, handle, concurrency=2, ttl=1000):
        await queue.put_many([1, 2, 3])
        await asyncio.sleep(5)
        assert [await queue.pause(), await queue.pause()] == [True, False]
        await queue.put(4, delay=20)
        await asyncio.sleep(100)
        assert (started, await queue.is_paused()) == ([1, 2], True)
        assert await queue.sizes() == QueueSizes(ready=2, delayed=0, taken=0, failed=0)

        assert [await queue.resume(), await queue.resume()] == [True, False]
        await asyncio.sleep(1)
        assert (started, await queue.is_paused()) == ([1, 2, 3, 4], False)


@in_virtual_time
async def test_take_waits_during_a_pause_and_its_timeout_mentions_that():
    async with one_node(queue := Queue[str]()):
        await queue.pause()  # before its first job
        job = await queue.put('a')
        with pytest.raises(TimeoutError, match='paused'):
            async with queue.take(timeout=5):
                pass
        assert await queue.status(job) == JobStatus('ready', attempts=0)


def test_pause_survives_a_snapshot_a_recount_and_a_migration():
    original, replica = Replica(10), Replica(10)
    original.apply('letters.pause', {})
    replica.restore(original)
    replica.apply('letters.insert', {'item': 'not counted'})
    replica.apply('letters.put', {'item': 'causes a recount'})
    replica.state.letters.consensual_reconcile([])
    assert replica.ask('letters.is_paused') is True


@in_virtual_time
@pytest.mark.parametrize('name', ['pause', 'consensual_pause'])
@pytest.mark.parametrize(
    ('cls', 'error'), [(Audited, InvalidParameters), (SelfStored, ProcessorFailed)]
)
async def test_queue_that_would_ignore_or_forget_a_pause_refuses_it(cls, error, name):
    async with one_node(queue := cls()):
        with pytest.raises(error, match='workers instead'):
            await getattr(queue, name)()
        assert [await queue.is_paused(), await queue.resume()] == [False, False]


def test_queue_can_be_paused_in_a_unit_test():
    queue = Queue[str]()
    assert [direct(queue.pause)(), direct(queue.is_paused)()] == [True, True]


def test_command_cannot_pause_a_queue_before_protocol_10():
    """The snapshots would omit the pause, so restored nodes would differ."""
    replica = Replica(9)
    assert isinstance(replica.apply('letters.pause_directly', {}), Failure)
    assert replica.ask('letters.is_paused') is False


@in_virtual_time
async def test_pause_is_visible_but_no_problem_and_no_waiting_time():
    def look():
        return (
            read_metric(cluster, 'queue_paused'),
            pytest.approx(read_metric(cluster, 'queue_oldest_ready_seconds'), abs=1),
            'PAUSED' in str(cluster.node.overview().rows()),
        )

    async with one_node(queue := Queue[str]()) as cluster:
        await queue.put('a')
        problems = cluster.node.problems()
        await queue.pause()
        await asyncio.sleep(600)
        assert (look(), cluster.node.problems()) == ((1, 0, True), problems)
        await queue.resume()
        await asyncio.sleep(20)
        assert look() == (0, 20, False)


@in_virtual_time
async def test_paused_queue_at_its_max_size_does_not_ask_for_more_workers():
    async with one_node(queue := Queue[str](max_size=1)):
        await queue.pause()
        await queue.put('a')
        with pytest.raises(TimeoutError, match='paused') as raised:
            await with_timeout(queue.put, 1)('b')
    assert 'more workers' not in str(raised.value)


@in_virtual_time
@pytest.mark.parametrize(
    ('paused', 'error_advice', 'problem_advice'),
    [
        ('uploads', 'resume', 'resume'),  # it fills the quota
        ('mails', 'resume', 'more workers'),  # it refuses the job
        ('encodings', 'more workers', 'more workers'),  # it is empty
    ],
)
async def test_full_quota_advises_to_resume_if_that_helps(paused, error_advice, problem_advice):
    async with serving(site := Site()) as cluster:
        await getattr(site, paused).pause()
        await site.uploads.put('x' * QUOTA)
        await site.mails.put('x' * (QUOTA // 10))
        with pytest.raises(Overloaded) as raised:
            await site.mails.put('')
        [problem] = [each for each in cluster.node.problems() if each.kind == 'quota_exceeded']
    texts = str(raised.value), problem.advice
    found = [[each for each in ('resume', 'more workers') if each in text] for text in texts]
    assert found == [[error_advice], [problem_advice]]


@dataclass
class Switch:
    is_on: bool = True

    @command
    def pause(self) -> None:
        self.is_on = False


@dataclass(kw_only=True)
class SwitchFirst(Switch, Queue[str]):
    pass


@dataclass(kw_only=True)
class SwitchLast(Queue[str], Switch):
    pass


@in_virtual_time
@pytest.mark.parametrize(('cls', 'is_ours'), [(SwitchFirst, False), (SwitchLast, True)])
async def test_earlier_base_class_provides_pause(cls, is_ours):
    async with one_node(queue := cls()):
        await queue.pause()
        assert (await queue.is_paused(), queue.is_on) == (is_ours, is_ours)


# Ending delays.


@in_virtual_time
async def test_run_now_keeps_the_attempts_and_leaves_no_timer_behind():
    starts = []

    async def fail(_):
        starts.append(round(now() - start))
        raise ConnectionError

    async with one_node(queue := Queue[str]()) as cluster:
        job = await queue.put('a')
        start = now()
        retry = Retry(delay=600, factor=1, spread=0)
        async with working(queue, fail, retry=retry, ttl=10_000):
            await asyncio.sleep(100)
            await queue.pause()
            assert [await queue.run_now(each) for each in (job, job, 99)] == [True, False, False]
            assert cluster.node.overview().timers == 0
            await queue.resume()
            await asyncio.sleep(700)
        assert (starts, (await queue.status(job)).attempts) == ([0, 100, 700], 3)


@pytest.mark.parametrize('protocol', [9, RELEASE])
@pytest.mark.parametrize(
    ('command', 'parameters'),
    [
        ('consensual_release', {'outcome': {'kind': 'failed', 'delay': 900}}),
        ('consensual_release', {'outcome': {'kind': 'unreadable', 'delay': 900}}),
        ('consensual_postpone', {'error': 'no room', 'retry': None}),
    ],
    ids=['retried', 'postponed', 'refused by the quota'],
)
def test_bulk_change_ends_backoffs_and_spares_jobs_that_have_never_run(
    protocol, command, parameters
):
    replica = Replica(protocol)
    replica.apply('letters.put', {'item': 'has run'})
    replica.apply('letters.put', {'item': 'for tomorrow', 'delay': 86_400, 'key': 'k'})
    lease = {'lease': replica.apply('open_lease', [])}
    replica.apply('letters.claim', lease)
    replica.apply(f'letters.{command}', lease | parameters)
    replica.activate(RELEASE)
    change = {'change': 'end_backoff', 'ids': [1, 2, 3]}
    assert replica.apply('letters.consensual_change', change) == 1
    states = [job['state'] for job in replica.ask('letters.list_jobs')['jobs']]
    assert states == ['ready', 'delayed']


# Dropping failed jobs by their age.


@in_virtual_time
async def test_only_jobs_that_failed_long_enough_ago_are_dropped(monkeypatch):
    monkeypatch.setattr(queue_module, 'PAGE', 2)
    async with one_node(queue := Queue[str]()):
        await queue.put_many(list('abcde'))
        for _ in range(5):
            await fail_next(queue)
        await asyncio.sleep(100)
        for number in 1, 2, 4:  # the first page then has no old job
            await queue.retry_failed(number)
            await fail_next(queue)
        await asyncio.sleep(10)
        assert await queue.drop_all_failed(older_than=200) == 0
        assert await queue.drop_all_failed(older_than=50) == 2
        assert [job.item for job in await queue.failures()] == list('abd')


@in_virtual_time
async def test_job_without_a_time_of_failure_is_not_dropped_by_age():
    async with serving(site := Site()):
        await site.mails.put('')
        await site.uploads.put('x' * 2 * QUOTA)  # so the failure is not recorded
        await fail_next(site.mails)
        await asyncio.sleep(10)
        assert await site.mails.drop_all_failed(older_than=1) == 0


@in_virtual_time
@pytest.mark.parametrize(
    ('age', 'error'), [(-1, ValueError), (float('nan'), ValueError), (timedelta(1), TypeError)]
)
async def test_invalid_age_drops_nothing(age, error):
    async with one_node(queue := Queue[str]()):
        await queue.put('a')
        await fail_next(queue)
        with pytest.raises(error, match='older_than'):
            await queue.drop_all_failed(older_than=age)
        assert (await queue.sizes()).failed == 1
