"""A stopped or cancelled call of `Cron.run` leaves nothing running."""

import asyncio

import pytest

from consensual.collections import Cron, Schedule
from tests.support.objects.workers import one_node

pytestmark = [pytest.mark.asyncio, pytest.mark.looptime]

NEVER = '0 0 29 2 *'


async def test_call_ends_only_after_its_first_load_has_cleaned_up():
    has_begun, events = asyncio.Event(), []

    async def load():
        has_begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(1)
            events.append('closed')

    async with one_node(cron := Cron()):
        task = asyncio.create_task(cron.run(load))
        await has_begun.wait()
        task.cancel()
        await asyncio.wait([task])
        assert events == ['closed']


async def test_call_that_owns_no_schedule_ends_and_leaves_no_task():
    """The end of its lease changes no entry, so no change ends its watch."""

    async def load():
        return []

    async with one_node(cron := Cron()):
        await cron.schedules()
        before = asyncio.all_tasks()
        task = asyncio.create_task(cron.run(load))
        await asyncio.sleep(1)
        task.cancel()
        await asyncio.wait([task], timeout=5)
        assert asyncio.all_tasks() <= before


async def test_call_ends_although_its_stop_is_cleared_during_the_grace_period():
    has_begun, stop = asyncio.Event(), asyncio.Event()

    async def job(_):
        has_begun.set()
        await asyncio.sleep(1)
        stop.clear()

    async with one_node(cron := Cron()) as cluster:
        task = asyncio.create_task(cron.run(Schedule('job', NEVER, job), stop=stop))
        async for schedules in cluster.watch(cron.schedules):
            if schedules:
                break
        await cron.trigger('job')
        await has_begun.wait()
        stop.set()
        assert await asyncio.wait_for(task, 5) is None


async def test_ended_call_does_not_conflict_with_the_next_one():
    stop = asyncio.Event()
    stop.set()
    async with one_node(cron := Cron()):
        for job in print, repr:
            assert await cron.run(Schedule('job', NEVER, job), stop=stop) is None
