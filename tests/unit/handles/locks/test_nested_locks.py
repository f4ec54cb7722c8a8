"""A caller that would wait for ever for a lock which it holds gets an error instead."""

import asyncio
from contextvars import copy_context
from functools import partial

import pytest

from tests.support.objects.clusters import LIMIT, blocking_node, one_node, start_thread
from tests.support.objects.shelf import in_virtual_time

NESTED = partial(pytest.raises, RuntimeError, match="already holds the lock 'ann'")


@in_virtual_time
async def test_nested_lock_is_refused_and_the_outer_one_stays_held():
    async with one_node() as cluster, asyncio.timeout(5), cluster.lock('ann'):
        with NESTED():
            async with cluster.lock('bob'), cluster.lock('ann'):
                pass
        with pytest.raises(TimeoutError, match='another caller holds it'):
            async with cluster.lock('ann', timeout=1):
                pass


@in_virtual_time
async def test_job_is_refused_the_lock_under_which_it_runs():
    async def job(_):
        with NESTED():
            async with cluster.lock('ann'):
                pass
        return 'refused'

    async with one_node() as cluster, asyncio.timeout(5):
        assert await cluster.run_exclusively('ann', job) == 'refused'


@in_virtual_time
async def test_holder_may_start_a_task_that_waits():
    async def take_turn():
        async with cluster.lock('ann') as token:
            return token

    async with one_node() as cluster:
        async with cluster.lock('ann') as first:
            second = asyncio.create_task(take_turn())
            await asyncio.sleep(1)
        assert await second > first


@pytest.mark.parametrize('inner', ['lock', 'decorator', 'run_exclusively'])
def test_nested_lock_of_a_thread_is_refused(inner):
    def nest():
        with cluster.lock('ann'), NESTED():
            calls[inner]()

    with blocking_node() as cluster:
        calls = {
            'lock': cluster.lock('ann').__enter__,
            'decorator': cluster.lock('ann')(list),
            'run_exclusively': partial(cluster.run_exclusively, 'ann', str),
        }
        start_thread(nest).result(LIMIT / 10)


def test_thread_may_probe_its_lock_and_start_a_thread_that_waits():
    with blocking_node() as cluster:
        with cluster.lock('ann'):
            second = start_thread(partial(copy_context().run, cluster.lock('ann')(list)))
            with pytest.raises(TimeoutError), cluster.lock('ann', timeout=0.01):
                pass
        assert second.result(LIMIT) == []
