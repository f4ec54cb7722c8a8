"""Which functions `run_exclusively` accepts, and how it runs and stops a plain one."""

import asyncio
import threading
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, wraps
from unittest import mock

import pytest

from consensual import InvalidParameters, LockLost, check_held
from tests.support.objects.clusters import LIMIT, blocking_node, one_node
from tests.support.objects.shelf import in_virtual_time


def purge(days=90):
    return days


def passing_on(function):
    return wraps(function)(lambda *arguments: function(*arguments))  # noqa: PLW0108


def generate(token):
    yield token


async def generate_async(token):
    yield token


REFUSED = {
    'optional parameter': (purge, "default of its parameter 'days'"),
    'decorated optional parameter': (passing_on(purge), "default of its parameter 'days'"),
    'variable of a loop': (lambda tenant='ann': tenant, "default of its parameter 'tenant'"),
    'generator': (generate, 'remove yield'),
    'async generator': (generate_async, 'remove yield'),
}

ACCEPTED = {
    'the advice': lambda _: purge(),
    'unused parameter': lambda _token=None: 90,
    'later optional parameter': lambda _, days=90: days,
    'decorator that keeps the token': wraps(purge)(lambda _: purge()),
    'partial': partial(lambda days, _: days, 90),
    'mock': mock.Mock(spec=passing_on, return_value=90),
}


@pytest.mark.asyncio
@pytest.mark.parametrize('name', REFUSED)
async def test_function_that_would_go_wrong_is_refused_before_any_request(name):
    job, text = REFUSED[name]
    with pytest.raises(InvalidParameters, match=text):
        await one_node().run_exclusively('purge', job)
    with pytest.raises(InvalidParameters, match=text):
        blocking_node().run_exclusively('purge', job)


@pytest.mark.asyncio
async def test_function_that_resembles_a_mistake_runs():
    async with one_node() as cluster:
        results = {name: await cluster.run_exclusively('a', job) for name, job in ACCEPTED.items()}
    assert results == dict.fromkeys(ACCEPTED, 90)


@pytest.mark.asyncio
async def test_plain_function_runs_in_a_thread():
    async with one_node() as cluster:
        assert await cluster.run_exclusively('a', lambda _: threading.get_ident()) != (
            threading.get_ident()
        )


@pytest.mark.asyncio
async def test_async_job_sees_the_context_variable_that_its_plain_decorator_sets():
    tenant = ContextVar('tenant', default='nobody')

    async def job(_):
        check_held()
        return tenant.get()

    @wraps(job)
    def decorated(token):
        tenant.set('ann')
        return job(token)

    async with one_node() as cluster:
        assert await cluster.run_exclusively('a', decorated) == 'ann'
    assert tenant.get() == 'nobody'


@pytest.mark.asyncio
@pytest.mark.parametrize('caught', [(), (LockLost,)], ids=['uncaught', 'caught'])
async def test_cancelled_plain_function_is_told_and_keeps_its_lock_until_it_ends(caught, caplog):
    loop = asyncio.get_running_loop()
    is_told, may_end = asyncio.Event(), threading.Event()

    def job(_):
        loop.call_soon_threadsafe(call.cancel)
        try:
            with suppress(*caught):
                check_held(LIMIT)
        finally:
            loop.call_soon_threadsafe(is_told.set)
            may_end.wait(LIMIT)

    async with one_node() as cluster, asyncio.timeout(LIMIT / 10):
        call = asyncio.create_task(cluster.run_exclusively('a', job, ttl=10 * LIMIT))
        await is_told.wait()
        with pytest.raises(TimeoutError):
            async with cluster.lock('a', timeout=0):
                pass
        may_end.set()
        await asyncio.wait([call])
    assert call.cancelled()
    assert 'failed' not in caplog.text


@in_virtual_time
@pytest.mark.parametrize(('is_told', 'runs'), [(False, 1), (True, 2)], ids=['complete', 'told'])
async def test_plain_run_counts_if_it_ends_without_noticing_its_cancellation(is_told, runs):
    loop = asyncio.get_running_loop()
    tokens, is_cancelled = [], threading.Event()

    def cancel():
        call.cancel()
        loop.call_soon(loop.call_soon, is_cancelled.set)  # after the job's task has seen it

    def job(token):
        tokens.append(token)
        loop.call_soon_threadsafe(cancel)
        is_cancelled.wait(LIMIT)
        if is_told:
            with suppress(LockLost):
                check_held(LIMIT)

    async def next_holder(token):
        tokens.append(token)

    async with one_node() as cluster:
        call = asyncio.create_task(cluster.run_exclusively('a', job, every=86400))
        await asyncio.wait([call])
        assert call.cancelled()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(cluster.run_exclusively('a', next_holder, every=86400), 10)
    assert len(tokens) == runs


@in_virtual_time
async def test_repeated_cancellation_does_not_interrupt_the_cleanup():
    """A task group of anyio repeats it in each turn of the event loop."""
    steps = []

    async def job(_):
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(5)
            steps.append('cleaned up')

    async with one_node() as cluster:
        call = asyncio.create_task(cluster.run_exclusively('a', job))
        for _ in range(3):
            await asyncio.sleep(1)
            call.cancel()
        await asyncio.wait([call])
    assert (call.cancelled(), steps) == (True, ['cleaned up'])
