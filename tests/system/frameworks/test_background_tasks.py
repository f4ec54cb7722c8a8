"""Frameworks await a command that they are given as a background task."""

import pytest

from consensual.collections import Queue
from tests.support.objects.workers import one_node
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]


async def test_fastapi_runs_the_command() -> None:
    tasks = pytest.importorskip('fastapi').BackgroundTasks()
    async with one_node(mails := Queue[str]()):
        tasks.add_task(mails.put, 'ann')
        await tasks()
        assert (await mails.sizes()).ready == 1


async def test_apscheduler_runs_the_command() -> None:
    scheduler = pytest.importorskip('apscheduler.schedulers.asyncio').AsyncIOScheduler(
        timezone='UTC'
    )
    async with one_node(mails := Queue[str]()):
        scheduler.add_job(mails.put, args=['ann'], misfire_grace_time=None)
        scheduler.start()
        await until(lambda: mails.ready)
        scheduler.shutdown()
