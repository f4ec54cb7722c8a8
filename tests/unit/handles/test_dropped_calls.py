"""A call runs, or its caller learns that it has not: in frameworks, plain jobs and threads."""

import asyncio
import inspect
import sys
from dataclasses import dataclass, field
from functools import partial, wraps

import pytest

from consensual import BlockingCluster, InvalidParameters, at_caller, query, with_timeout
from consensual.collections import Queue, Semaphore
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
    async with one_node(Shop()) as cluster, asyncio.timeout(LIMIT / 10):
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
