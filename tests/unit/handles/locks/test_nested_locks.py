"""A task that waits for a lock which it holds gets a warning, unless that wait can end."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import one_node

pytestmark = in_virtual_time

LONG = 25
"""Seconds that are enough for two warnings."""


async def test_nested_lock_is_reported_once_and_works_without_the_inner_one(caplog):
    async with one_node() as cluster:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(LONG), cluster.lock('ann'), cluster.lock('ann', ttl=600):
                pass
        async with cluster.lock('ann'), cluster.lock('bob'):
            await asyncio.sleep(LONG)
    (warning,) = caplog.messages
    assert "'ann', which it already holds" in warning


async def test_holder_may_probe_its_lock(caplog):
    async with one_node() as cluster, cluster.lock('ann'):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1), cluster.lock('ann'):
                pass
        with pytest.raises(TimeoutError):
            async with cluster.lock('ann', timeout=LONG):
                pass
    assert caplog.messages == []


async def test_holder_may_start_a_task_that_waits(caplog):
    async def take_turn():
        async with cluster.lock('ann'):
            pass

    async with one_node() as cluster, asyncio.TaskGroup() as tasks, cluster.lock('ann'):
        tasks.create_task(take_turn())
        await asyncio.sleep(LONG)
    assert caplog.messages == []


async def test_another_task_may_release_the_outer_lock(caplog):
    async def release_later():
        await asyncio.sleep(2)
        await stack.aclose()

    async with one_node() as cluster, AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        await stack.enter_async_context(cluster.lock('ann'))
        tasks.create_task(release_later())
        async with cluster.lock('ann'):
            await asyncio.sleep(LONG)
    assert caplog.messages == []
