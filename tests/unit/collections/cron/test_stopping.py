"""A cancelled call of `Cron.run` leaves nothing running."""

import asyncio

import pytest

from consensual.collections import Cron
from tests.support.objects.workers import one_node

pytestmark = [pytest.mark.asyncio, pytest.mark.looptime]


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
