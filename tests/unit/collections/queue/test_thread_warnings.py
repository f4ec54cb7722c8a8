"""What a worker logs about a plain handler, whose thread it cannot stop."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest

from consensual.collections import Queue
from tests.support.objects.workers import one_node, working
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

TTL = 1000


@asynccontextmanager
async def blocked_worker(queue, **options):
    """Yield the task of a worker whose job runs until the end of the block."""
    has_begun, may_end = threading.Event(), threading.Event()

    def handle(_):
        has_begun.set()
        may_end.wait()

    await queue.put(1)
    async with working(queue, handle, ttl=TTL, **options) as worker:
        try:
            await until(has_begun.is_set)
            yield worker
        finally:
            may_end.set()


async def cancel_in_each_turn(task):
    """As a cancel scope of anyio does."""
    for _ in range(50):
        task.cancel()
        await asyncio.sleep(0)


async def test_repeated_cancellations_cause_one_warning(caplog):
    async with one_node(queue := Queue[int]()), blocked_worker(queue) as worker:
        await cancel_in_each_turn(worker)
    assert caplog.text.count('its thread cannot be stopped') == 1


async def test_lost_job_is_logged_once_even_after_an_earlier_warning(caplog, monkeypatch):
    """The loss is news: another worker can now run the job at the same time."""
    loop = asyncio.get_running_loop()
    clock = loop.time
    async with one_node(queue := Queue[int]()), blocked_worker(queue, time_limit=0.001) as worker:
        await until(lambda: 'its thread cannot be stopped' in caplog.text)
        monkeypatch.setattr(loop, 'time', lambda: clock() + TTL)  # the process was paused
        await until(lambda: 'until it calls check_held()' in caplog.text)
        await cancel_in_each_turn(worker)
    assert caplog.text.count('its thread cannot be stopped') == 2
