"""Each attempt of a job is a block, and a worker stops when a block around it is lost."""

import asyncio
import sys
import threading
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass, field
from math import inf

import pytest

from consensual import BlockingCluster, LeaseLost, LockLost, check_held
from consensual.collections import Cron, JobStatus, Queue, Schedule
from consensual.raft.calls.holding import Holding
from tests.support.objects.clusters import LIMIT, blocking_node, start_thread
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import now, one_node, working

KEEP = 1000


@dataclass
class Office:
    mails: Queue[int] = field(default_factory=lambda: Queue[int](max_attempts=1))
    reports: Queue[int] = field(default_factory=lambda: Queue[int](max_attempts=1))
    cron: Cron = field(default_factory=Cron)


class ScriptedLock:
    """A lock that another task holds until its `deadline`, and whose loss wakes nobody."""

    def __init__(self, deadline=inf):
        self.deadline = deadline

    async def start(self, work):
        """Return a task that runs a coroutine inside the lock."""

        async def hold():
            self.holding = Holding('a lock', lambda: self.deadline, lambda: LockLost('as scripted'))
            self.holding.__enter__()
            return asyncio.create_task(work)

        return await asyncio.create_task(hold())


class Hanging:
    """A handler that runs until it is cancelled."""

    def __init__(self):
        self.has_started = asyncio.Event()
        self.context = self.ended_at = None

    async def __call__(self, _):
        self.context = copy_context()
        self.has_started.set()
        try:
            await asyncio.Event().wait()
        finally:
            self.ended_at = now()


def find_error():
    try:
        check_held()
    except (LeaseLost, LockLost) as error:
        return str(error)
    return None


@pytest.mark.parametrize('phase', ['running', 'grace'])
@pytest.mark.parametrize('kind', ['queue', 'cron'])
@in_virtual_time
async def test_worker_stops_without_grace_when_its_lock_is_lost(kind, phase, caplog):
    handler, stop, lock = Hanging(), asyncio.Event(), ScriptedLock(now() + 10)
    async with one_node(office := Office()):
        if kind == 'queue':
            queue = office.mails
            worker = await lock.start(queue.work(handler, grace=60, stop=stop))
            job = await queue.put(1)
        else:
            queue, schedule = office.cron.runs, Schedule('leap day', '0 0 29 2 *', handler)
            worker = await lock.start(office.cron.run(schedule, grace=60, stop=stop))
            await asyncio.sleep(2)
            job = await office.cron.trigger('leap day')
        await handler.has_started.wait()
        if phase == 'grace':
            stop.set()
        await asyncio.wait([worker], timeout=100)
        assert isinstance(worker.exception(), LockLost)
        assert handler.ended_at == pytest.approx(lock.deadline, abs=0.01)
        assert await queue.status(job) == JobStatus('ready', 0)
    assert 'more `grace`' not in caplog.text


@in_virtual_time
async def test_worker_starts_no_job_after_an_unannounced_loss():
    lock, started = ScriptedLock(), []

    async def handle(item):
        started.append(item)
        lock.deadline = -inf

    async with one_node(queue := Queue[int]()):
        await queue.put_many([1, 2])
        worker = await lock.start(queue.work(handle))
        with pytest.raises(LockLost):
            await asyncio.wait_for(worker, 1)
    assert started == [1]


@in_virtual_time
async def test_worker_stops_when_the_job_that_started_it_is_aborted():
    handler, workers = Hanging(), []

    async def start_worker(item):
        workers.append(asyncio.create_task(office.mails.work(handler, ttl=KEEP)))
        await handler(item)

    async with one_node(office := Office()), working(office.reports, start_worker, ttl=KEEP):
        job = await office.reports.put(1)
        await handler.has_started.wait()
        await office.reports.abort(job)
        await asyncio.wait(workers, timeout=10)
        assert str(workers[0].exception()) == f'job {job} was aborted'


@pytest.mark.parametrize('ending', ['returns', 'raises'])
@in_virtual_time
async def test_worker_outlives_the_job_that_started_it(ending):
    workers = []

    async def check(_):
        check_held()

    async def start_worker(_):
        workers.append(asyncio.create_task(office.mails.work(check)))
        await asyncio.sleep(1)
        if ending == 'raises':
            raise OSError

    async with one_node(office := Office()), working(office.reports, start_worker):
        await office.reports.wait(await office.reports.put(1))
        status = await office.mails.wait(await office.mails.put(1, keep=KEEP), timeout=5)
        workers[0].cancel()
        await asyncio.wait(workers)
    assert status.state == 'done'


@in_virtual_time
async def test_code_that_outlives_its_attempt_fails_its_checks():
    contexts = []

    async def handle(_):
        contexts.append(copy_context())

    async with one_node(queue := Queue[int]()), working(queue, handle):
        await queue.wait(await queue.put(1))
        assert 'held a job has ended' in contexts[0].run(find_error)


@pytest.mark.parametrize(
    ('cause', 'text'), [('abort', 'was aborted'), ('time limit', 'time limit of 5 s')]
)
@in_virtual_time
async def test_check_under_a_lock_of_the_handler_sees_the_loss_of_the_job(cause, text):
    """The cleanup may wait for a thread, which must be told first."""
    handler, errors = Hanging(), []

    async def handle(item):
        async with cluster.lock('printer'):
            try:
                await handler(item)
            finally:
                errors.append(find_error())

    async with one_node(Office()) as cluster:
        queue = cluster.state.mails
        async with working(queue, handle, time_limit=5):
            job = await queue.put(1)
            await handler.has_started.wait()
            if cause == 'abort':
                await queue.abort(job)
            await queue.wait(job)
    assert text in errors[0]


@in_virtual_time
async def test_task_with_its_own_lock_learns_that_its_job_was_returned():
    handler, tasks = Hanging(), []

    async def hold_lock():
        async with cluster.lock('printer'):
            await handler(None)

    async def handle(_):
        tasks.append(asyncio.create_task(hold_lock()))
        await asyncio.Event().wait()

    async with one_node(Queue[int]()) as cluster:
        async with working(cluster.state, handle, grace=1):
            await cluster.state.put(1)
            await handler.has_started.wait()
        assert handler.context.run(find_error) == 'job 1 was interrupted'
        tasks[0].cancel()
        await asyncio.wait(tasks)


@pytest.mark.asyncio
@pytest.mark.parametrize('caught', [(), (LockLost,)], ids=['uncaught', 'caught'])
async def test_plain_handler_is_told_of_a_lost_lock_and_its_job_keeps_its_attempt(caught):
    lock, loop = ScriptedLock(), asyncio.get_running_loop()

    def handle(_):
        loop.call_soon_threadsafe(lock.holding.revoke, 'as scripted')
        with suppress(*caught):
            check_held(LIMIT / 10)

    async with one_node(queue := Queue[int](max_attempts=1)):
        job = await queue.put(1)
        with pytest.raises(LockLost):
            await (await lock.start(queue.work(handle)))
        assert await queue.status(job) == JobStatus('ready', 0)


@pytest.mark.more
def test_blocking_worker_stops_when_the_cluster_of_its_lock_is_closed():
    has_started = threading.Event()

    def lead():
        with locks.lock('importer', ttl=KEEP):
            jobs.state.work(lambda _: has_started.set())

    jobs = BlockingCluster('memory://q', peers=['memory://q'], state=Queue[int](), data=None)
    with jobs:
        with blocking_node() as locks:
            jobs.state.put(1)
            leader = start_thread(lead)
            assert has_started.wait(LIMIT)
        assert isinstance(leader.exception(LIMIT / 10), LockLost)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ('code', 'state'), [(0, 'done'), (None, 'done'), (1, 'failed'), ('no paper', 'failed')]
)
async def test_exit_status_of_a_plain_handler_is_its_outcome(code, state):
    queue = Queue[int](max_attempts=1)
    async with one_node(queue), working(queue, lambda _: sys.exit(code)):
        assert (await queue.wait(await queue.put(1, keep=KEEP))).state == state
