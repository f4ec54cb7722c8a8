"""Transactions that add jobs, or finish one."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial

import pytest

from consensual import InvalidParameters, LeaseLost, LockLost, Overloaded, ProcessorFailed, TooLarge
from consensual.collections import (
    FailJob,
    PostponeJob,
    QueueSizes,
    Retry,
    Schedule,
    current_delivery,
)
from tests.unit.store.simulated import collect, on_store, run, simulate, working

EMPTY = QueueSizes(0, 0, 0, 0)


async def count(client, key='n', *jobs):
    """Add 1 to a key, and put a job into each queue."""
    keys = client.keyspace('k/', int)
    await keys.set(key, await keys.get(key, 0) + 1)
    for name in jobs:
        await client.queue(name).put_on_commit(key)
    return key


async def counts(client):
    return dict(await client.keyspace('k/', int).items())


@on_store()
async def test_jobs_are_added_once_with_the_keys_despite_conflicts(client) -> None:
    await asyncio.gather(*(client.transact(count, client, 'n', 'mails') for _ in range(3)))
    assert await counts(client) == {'n': 3}
    assert await collect(client.queue('mails')) == ['n'] * 3


@on_store()
async def test_put_on_commit_takes_the_options_of_put(client) -> None:
    mails = client.queue('mails', str)

    async def add():
        await mails.put_on_commit('late', delay=0.3)
        await mails.put_on_commit('usual', key='k')
        await mails.put_on_commit('duplicate', key='k')
        await mails.put_on_commit('urgent', priority=-1)

    await client.transact(add)
    assert await collect(mails) == ['urgent', 'usual', 'late']


async def put_many_jobs(queue):
    for _ in range(1001):
        await queue.put_on_commit('a')


@pytest.mark.parametrize(
    ('call', 'error', 'words'),
    [
        (lambda queue: queue.put('a'), RuntimeError, 'mails.put cannot be part.*put_on_commit'),
        (lambda queue: queue.cancel(1), RuntimeError, 'mails.cancel cannot be part'),
        (lambda queue: queue.put_on_commit(1), InvalidParameters, 'str'),
        (lambda queue: queue.put_on_commit('a' * 2**20), TooLarge, 'mails.put'),
        (lambda queue: queue.put_on_commit('a', delay=2e9), InvalidParameters, 'invalid delay'),
        (lambda queue: queue.put_on_commit('a', delay=timedelta(1)), ValueError, 'total_seconds'),
        (put_many_jobs, TooLarge, 'at most 1000 jobs'),
    ],
)
@on_store()
async def test_bad_call_in_a_transaction_writes_nothing(client, call, error, words) -> None:
    async def function():
        await count(client, 'n', 'mails')
        await call(client.queue('mails', str))

    with pytest.raises(error, match=words):
        await client.transact(function)
    assert (await counts(client), await client.queue('mails').sizes()) == ({}, EMPTY)


@on_store()
async def test_node_accepts_a_commit_with_at_most_1000_jobs(client) -> None:
    puts = [{'queue': 'mails', 'arguments': {'item': 1}}] * 1001
    with pytest.raises(InvalidParameters, match='1000'):
        await client.execute('@commit_with_jobs', {'keys': {}, 'puts': puts})
    await client.transact(count, client, 'n', *['mails'] * 1000)
    assert (await client.queue('mails').sizes()).ready == 1000


@on_store()
async def test_put_on_commit_outside_a_transaction_names_put(client) -> None:
    with pytest.raises(RuntimeError, match='elsewhere, call put'):
        await client.queue('mails').put_on_commit(1)


@on_store()
async def test_lost_lock_fences_the_jobs_of_a_transaction_but_no_plain_put(client) -> None:
    mails = client.queue('mails')
    with suppress(LockLost):
        async with client.lock('printer'):
            [lock] = (await client.query('range', {'prefix': '@locks/'}))['items']
            await client.execute('delete', {'key': lock['key']})
            await mails.put('plain')
            with pytest.raises(LockLost):
                await client.transact(mails.put_on_commit, 'fenced')
    assert await collect(mails) == ['plain']


async def fill_queue(client):
    await client.queue('second').configure(max_size=1)
    return partial(client.queue('second').cancel, await client.queue('second').put('blocker'))


async def fill_jobs(client):
    return partial(client.queue('second').cancel, await client.queue('second').put('x' * 60_000))


async def fill_keys(client):
    keys = client.keyspace('big/', str)
    for size in 10_000, 1000, 1:
        with suppress(ProcessorFailed):
            for number in range(99):
                await keys.set(f'{size}/{number}', 'x' * size)
    return keys.clear


@pytest.mark.parametrize(
    ('fill', 'error', 'words'),
    [
        (fill_queue, Overloaded, 'second, because it has reached its max_size'),
        (fill_jobs, Overloaded, 'second, because the quota'),
        (fill_keys, ProcessorFailed, 'delete keys'),
    ],
)
@on_store(quota=100_000)
async def test_lack_of_room_refuses_the_commit_and_costs_no_attempt(
    client, fill, error, words
) -> None:
    first = client.queue('first')
    job = await first.put(0, keep=600)
    free = await fill(client)
    forward = partial(client.transact, count, client, 'n' * 500, 'second')
    with pytest.raises(error, match=words):
        await forward()
    async with working(first, lambda _: forward(finish_job=True), retry=Retry(attempts=2)):
        await asyncio.sleep(15)
        assert await counts(client) == {}
        await free()
        status = await first.wait(job)
    assert (status.state, status.attempts, await counts(client)) == ('done', 1, {'n' * 500: 1})


@on_store(quota=100_000)
async def test_queue_with_room_does_not_let_a_backlog_grow_in_the_same_commit(client) -> None:
    await fill_jobs(client)
    await client.transact(count, client, 'n', 'healthy')
    with pytest.raises(Overloaded, match='second'):
        await client.transact(count, client, 'n', 'healthy', 'second')
    assert await counts(client) == {'n': 1}


@on_store()
async def test_one_successor_fits_in_place_of_the_finished_job(client) -> None:
    chain = client.queue('chain')
    await chain.configure(max_size=1)
    await chain.put('first')
    async with chain.take():
        with pytest.raises(Overloaded):
            await client.transact(count, client, 'two', 'chain', 'chain', finish_job=True)
        await client.transact(count, client, 'one', 'chain', finish_job=True)
    assert await collect(chain) == ['one']


async def by_work(queue, handle):
    async with working(queue, handle):
        await asyncio.sleep(0.5)


async def by_take(queue, handle):
    with suppress(KeyError):
        async with queue.take() as item:
            await handle(item)


@pytest.mark.parametrize('consume', [by_work, by_take])
@on_store()
async def test_finished_job_has_the_result_and_is_never_retried(client, consume) -> None:
    async def handle(item):
        await client.transact(count, client, item, finish_job=True)
        with pytest.raises(RuntimeError, match='the job is finished'):
            await client.transact(count, client, 'second', finish_job=True)
        await count(client, 'after')
        raise KeyError

    jobs = client.queue('jobs', str)
    job = await jobs.put('n', keep=60)
    await consume(jobs, handle)
    status = await jobs.status(job)
    assert (status.state, status.result, status.error) == ('done', 'n', '')
    assert await counts(client) == {'after': 1, 'n': 1}


@pytest.mark.parametrize('consume', [by_work, by_take])
@on_store()
async def test_abort_fences_the_commit(client, consume) -> None:
    async def handle(item):
        await jobs.abort(1)
        with pytest.raises(LeaseLost):
            await asyncio.shield(client.transact(count, client, item, finish_job=True))
        raise KeyError

    jobs = client.queue('jobs', str)
    await jobs.put('n', keep=60)
    await consume(jobs, handle)
    assert (await counts(client), (await jobs.wait(1)).state) == ({}, 'cancelled')


@on_store()
async def test_task_of_an_earlier_attempt_cannot_finish_the_next_one(client) -> None:
    retried = asyncio.Event()
    late = []

    async def commit_late():
        await retried.wait()
        await client.transact(count, client, 'late', finish_job=True)

    async def handle(_):
        if not late:
            late.append(asyncio.create_task(commit_late()))
            raise KeyError
        retried.set()
        await asyncio.wait(late)

    jobs = client.queue('jobs')
    async with working(jobs, handle, retry=Retry(delay=0)):
        await jobs.wait(await jobs.put(1))
    assert (type(late[0].exception()), await counts(client)) == (LeaseLost, {})


@dataclass
class Receipt:
    total: int


@pytest.mark.parametrize('consume', [by_work, by_take])
@pytest.mark.parametrize('keep', [0, 60])
@on_store()
async def test_result_must_be_json_only_if_it_is_kept(client, consume, keep) -> None:
    async def record():
        await count(client)
        return Receipt(1)

    jobs = client.queue('jobs')
    await jobs.put(1, keep=keep)
    with suppress(FailJob):
        await consume(jobs, lambda _: client.transact(record, finish_job=True))
    errors = ['asdict' in job.error for job in await jobs.failures()]
    assert (await counts(client), errors) == (({}, [True]) if keep else ({'n': 1}, []))


@on_store()
async def test_finish_job_finishes_the_innermost_job(client) -> None:
    outer, inner = client.queue('outer'), client.queue('inner')
    await outer.put(1)
    await inner.put(1)
    async with outer.take(), inner.take():
        await client.transact(count, client, finish_job=True)
        assert [(await it.sizes()).taken for it in (outer, inner)] == [1, 0]


@on_store()
async def test_finish_job_needs_a_job(client) -> None:
    with pytest.raises(RuntimeError, match='works only in a handler'):
        await client.transact(count, client, finish_job=True)


@on_store()
async def test_finish_job_finishes_a_run_of_a_schedule(client) -> None:
    async def report(_):
        await client.transact(count, client, finish_job=True)
        raise KeyError

    cron = client.cron()
    running = asyncio.create_task(cron.run(Schedule('report', '@yearly', report)))
    await asyncio.sleep(1)
    status = await cron.runs.wait(await cron.trigger('report'))
    running.cancel()
    await asyncio.wait([running])
    assert (status.state, status.attempts, await counts(client)) == ('done', 1, {'n': 1})


def test_commit_that_finishes_a_job_is_its_only_command() -> None:
    async def main(client):
        jobs = client.queue('jobs', str)
        ids = await jobs.put_many(list(map(str, range(40))))
        before = node.status.applied_index
        async with working(jobs, lambda key: client.transact(count, client, key, finish_job=True)):
            await jobs.wait(ids[-1])
            return node.status.applied_index - before

    with simulate() as simulation:
        [node] = simulation.start_cluster(1)
        assert 40 < run(simulation, main) < 45


@on_store()
async def test_handler_that_goes_on_after_its_commit_holds_up_no_other_job(client) -> None:
    async def handle(key):
        await client.transact(count, client, key, finish_job=True)
        await asyncio.sleep(5)

    jobs = client.queue('jobs', str)
    await jobs.put_many(['a', 'b', 'c'])
    async with working(jobs, handle):
        await asyncio.sleep(0.5)
        async with jobs.receive(timeout=0.1) as job:
            assert (job.item, job.attempt) == ('b', 1)
        await jobs.wait(3)
    assert await counts(client) == {'a': 1, 'c': 1}


@on_store()
async def test_job_does_not_starve_behind_handlers_that_go_on_after_their_commits(client) -> None:
    """After five postponements, a job that is taken ahead and returned loses its place."""
    postponements, finished = [], []

    async def handle(key):
        if key == 'late' and len(postponements) < 5:
            postponements.append(key)
            raise PostponeJob(0.1)
        finished.append(await client.transact(count, client, key, finish_job=True))
        await asyncio.sleep(0.2)

    jobs = client.queue('jobs', str)
    await jobs.configure(max_size=4)
    await jobs.put('late')
    async with working(jobs, handle):
        while len(postponements) < 5:  # noqa: ASYNC110 - in virtual time
            await asyncio.sleep(0.01)
        for number in range(15):
            await jobs.put(str(number))
    assert 'late' in finished[:10]


def test_worker_takes_jobs_ahead_again_after_a_slow_handler() -> None:
    async def main(client):
        async def handle(key):
            await client.transact(count, client, key, finish_job=True)
            if key == '3':
                await asyncio.sleep(1)

        jobs = client.queue('jobs', str)
        ids = await jobs.put_many(list(map(str, range(40))))
        before = node.status.applied_index
        async with working(jobs, handle):
            await jobs.wait(ids[-1])
            return node.status.applied_index - before

    with simulate() as simulation:
        [node] = simulation.start_cluster(1)
        assert run(simulation, main) < 52


def test_simulation_reports_an_error_after_the_finish() -> None:
    error = KeyError('typo')

    async def main(client):
        async def handle(key):
            await client.transact(count, client, key, finish_job=True)
            raise error

        await client.queue('jobs').put('n')
        await by_work(client.queue('jobs'), handle)

    with simulate(is_watched=True) as simulation:
        simulation.start_cluster(1)
        run(simulation, main)
        assert simulation.handler_errors == [error]


@pytest.mark.parametrize('consume', [by_work, by_take])
@on_store()
async def test_handler_finds_its_delivery_only_during_its_job(client, consume) -> None:
    seen = []

    async def handle(_):
        seen.append(current_delivery())

    jobs = client.queue('jobs', str)
    job = await jobs.put('n')
    await consume(jobs, handle)
    assert [(it.id, it.item, it.attempt) for it in seen] == [(job, 'n', 1)]
    with pytest.raises(RuntimeError, match=r'work\(\), or a block of take'):
        current_delivery()


@pytest.mark.parametrize('obstacle', ['one attempt', 'pause'])
@on_store()
async def test_commit_takes_no_job_that_must_not_start(client, obstacle) -> None:
    async def handle(_):
        if obstacle == 'pause':
            await jobs.pause()
        await client.transact(count, client, finish_job=True)
        taken.append((await jobs.sizes()).taken)

    jobs, taken = client.queue('jobs'), []
    await jobs.configure(max_attempts=1 if obstacle == 'one attempt' else 5)
    await jobs.put_many([1, 2])
    await by_work(jobs, handle)
    assert taken == ([0] if obstacle == 'pause' else [0, 0])


@on_store()
async def test_unreadable_job_that_a_commit_has_taken_is_passed_over(client) -> None:
    await client.queue('jobs').put_many(['a', 2, 'b'])
    jobs = client.queue('jobs', str)
    await by_work(jobs, lambda key: client.transact(count, client, key, finish_job=True))
    status = await jobs.status(2)
    assert (await counts(client), status.state, status.attempts) == ({'a': 1, 'b': 1}, 'delayed', 0)
