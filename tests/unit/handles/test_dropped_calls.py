"""A call runs, or its caller learns that it has not: in frameworks, plain jobs and threads."""

import asyncio
import inspect
import sys
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial, wraps

import pytest

from consensual import BlockingCluster, InvalidParameters, at_caller, query, with_timeout
from consensual.collections import FailJob, JobStatus, Queue, Semaphore
from tests.support.objects.clusters import LIMIT
from tests.support.objects.workers import one_node, working

DROPS_COROUTINE = pytest.mark.filterwarnings('ignore:coroutine .* was never awaited')

looks_async = (inspect if sys.version_info >= (3, 12) else asyncio).iscoroutinefunction
"""The test of Starlette and APScheduler."""


@dataclass
class Shop:
    orders: Queue[int] = field(default_factory=Queue[int])
    mails: Queue[int] = field(default_factory=Queue[int])
    tills: Semaphore = field(default_factory=lambda: Semaphore(1))

    @query
    def is_open(self) -> bool:
        return True

    @at_caller
    async def notify(self, number: int) -> int:
        return await self.mails.put(number)


FORMS = {
    'command': lambda shop: shop.mails.put,
    'with_timeout': lambda shop: with_timeout(shop.mails.put, 60),
    'at_caller': lambda shop: shop.notify,
}
each_form = pytest.mark.parametrize('form', FORMS)


def blocking_shop():
    return BlockingCluster('memory://a', peers=['memory://a'], state=Shop(), data=None, timeout=60)


@pytest.mark.asyncio
@each_form
async def test_method_looks_async_to_frameworks_but_a_plain_wrapper_does_not(form):
    async with one_node(Shop()) as cluster:
        for shop in cluster.state, cluster.object(Shop):
            method = FORMS[form](shop)
            assert looks_async(method)
            assert not looks_async(wraps(method)(lambda: None))
        assert not looks_async(cluster.state.tills.acquire)


@each_form
def test_method_of_a_blocking_proxy_does_not_look_async(form):
    assert not looks_async(FORMS[form](blocking_shop().object()))


@each_form
def test_object_of_a_blocking_cluster_blocks_except_on_its_loop(form):
    async def call_on_the_loop():
        return await FORMS[form](cluster.state)(0)

    with blocking_shop() as cluster:
        method = FORMS[form](cluster.state)
        assert [method(0), cluster.run(method(0)), cluster.run(call_on_the_loop())] == [1, 2, 3]
        with cluster.state.tills.acquire():
            assert cluster.state.tills.free() == 0
        with pytest.raises(TypeError, match='parentheses'):
            cluster.run(method)


def drop(method, number):
    method(number)


def drop_in_a_list(method, number):
    return [method(number)]


@DROPS_COROUTINE
@pytest.mark.asyncio
@each_form
@pytest.mark.parametrize('mistake', [drop, drop_in_a_list])
async def test_plain_job_that_drops_a_call_fails_at_once(form, mistake):
    async with one_node(Shop()) as cluster, asyncio.timeout(LIMIT):
        orders, job = cluster.state.orders, partial(mistake, FORMS[form](cluster.state))
        with pytest.raises(InvalidParameters, match=r'\(\) has not run'):
            await cluster.run_exclusively('mails', job)
        async with working(orders, job):
            status = await orders.wait(await orders.put(1, keep=60))
    assert (status.state, status.attempts) == ('failed', 1)
    assert '() has not run, because a plain function cannot await it' in status.error


@pytest.mark.asyncio
async def test_plain_job_that_returns_a_generator_fails_at_once():
    def job(number):
        return (print(each) for each in [number])  # noqa: T201 - it never runs

    async with one_node(queue := Queue[int]()) as cluster, working(queue, job):
        with pytest.raises(InvalidParameters, match='has returned a generator'):
            await cluster.run_exclusively('mails', job)
        status = await queue.wait(await queue.put(1, keep=60))
    assert (status.state, status.attempts) == ('failed', 1)


def hand_over(call, loop):
    asyncio.run_coroutine_threadsafe(call, loop)


def cancel_before_its_start(call, loop):
    loop.call_soon_threadsafe(lambda: loop.create_task(call).cancel())


USES = {
    'returns it': (lambda call, _: call, 1),
    'hands it over': (hand_over, 1),
    'waits for it': (lambda call, loop: asyncio.run_coroutine_threadsafe(call, loop).result(), 1),
    'cancels it': (cancel_before_its_start, 0),
    'closes it': (lambda call, _: call.close(), 0),
}


@pytest.mark.asyncio
@pytest.mark.parametrize('name', USES)
async def test_plain_handler_that_uses_its_call_is_done(name):
    (use, mails), loop = USES[name], asyncio.get_running_loop()
    async with one_node(shop := Shop()):
        async with working(shop.orders, lambda number: use(shop.mails.put(number), loop)):
            status = await shop.orders.wait(await shop.orders.put(1, keep=60))
        assert (status.state, (await shop.mails.sizes()).ready) == ('done', mails)


@pytest.mark.asyncio
async def test_plain_handler_with_its_own_event_loop_gets_real_coroutines():
    async def is_real():
        call = queue.sizes()
        call.close()
        return inspect.iscoroutine(call)

    async with one_node(queue := Queue[int]()), working(queue, lambda _: asyncio.run(is_real())):
        assert (await queue.wait(await queue.put(1, keep=60))).result is True


async def refuse(number):
    raise FailJob(f'no order {number}')


def refuse_in_a_thread(number):
    raise FailJob(f'no order {number}')


async def return_a_coroutine(number):
    return refuse(number)


async def return_a_future(number):
    return asyncio.gather(refuse(number))


def return_the_future_of_a_pool(number):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(refuse_in_a_thread, number)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    'handler', [return_a_coroutine, return_a_future, return_the_future_of_a_pool]
)
async def test_job_has_the_outcome_of_the_work_that_its_handler_returns(handler):
    async with one_node(queue := Queue[int]()), working(queue, handler):
        status = await queue.wait(await queue.put(7))
    assert status == JobStatus('failed', 1, 'FailJob: no order 7')


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ('error', 'state'),
    [(SystemExit(0), 'gone'), (SystemExit(1), 'failed'), (StopIteration(), 'failed')],
)
async def test_worker_survives_any_exception_in_a_returned_future(error, state):
    work = Future()
    work.set_exception(error)
    queue = Queue[int](max_attempts=1)
    async with asyncio.timeout(LIMIT), one_node(queue), working(queue, lambda _: work):
        assert (await queue.wait(await queue.put(7))).state == state


@pytest.mark.asyncio
async def test_job_is_held_beyond_its_time_limit_while_a_pool_runs_it():
    cancelled = asyncio.Event()

    class RunningWork(Future):
        def cancel(self):
            cancelled.set()
            return False

    async def submit(_):
        return work

    work = RunningWork()
    queue = Queue[int](max_attempts=1)
    async with one_node(queue), working(queue, submit, time_limit=0.01):
        job = await queue.put(7)
        await cancelled.wait()
        for number in range(5):  # enough commands for a report to overtake them
            await queue.put(number, delay=3600)
        state = (await queue.status(job)).state
        work.set_result(None)
        assert state == 'taken'
        assert 'time limit' in (await queue.wait(job)).error


@pytest.mark.asyncio
async def test_exclusive_job_runs_the_coroutine_that_it_returns():
    async def job(_):
        return queue.put(7)

    async with one_node(queue := Queue[int]()) as cluster:
        assert await cluster.run_exclusively('mails', job) == 1


class Row:
    """A model of an async ORM, which gives itself when it is awaited."""

    def __await__(self):
        yield from ()
        return self


@pytest.mark.asyncio
async def test_async_job_may_return_a_value_that_is_awaitable():
    row = Row()

    async def job(_):
        return row

    async with one_node(queue := Queue[int]()) as cluster, working(queue, job):
        assert await cluster.run_exclusively('mails', job) is row
        assert (await queue.wait(await queue.put(7))).state == 'gone'
