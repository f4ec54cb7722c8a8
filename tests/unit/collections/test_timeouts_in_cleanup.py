"""A call in the `finally` block of a cancelled task times out as it does anywhere else.

`asyncio.timeout` alone ensures that only from Python 3.11.3, so CI also runs this file on 3.11.0.
"""

import asyncio
import sys
from dataclasses import dataclass, field

import pytest

from consensual.collections import Barrier, Queue, Semaphore
from tests.unit.collections.queue.sites import serving

pytestmark = [pytest.mark.asyncio, pytest.mark.looptime]

TIMEOUT = 3


@dataclass
class Office:
    empty: Queue[str] = field(default_factory=Queue)
    unserved: Queue[str] = field(default_factory=Queue)
    meeting: Barrier = field(default_factory=lambda: Barrier(2))
    desks: Semaphore = field(default_factory=lambda: Semaphore(1))


async def enter(manager):
    async with manager:
        pass


async def wait_for_job(_, office):
    await office.unserved.wait(await office.unserved.put('', keep=60), timeout=TIMEOUT)


CALLS = {
    'lock': lambda cluster, _: enter(cluster.lock('taken', timeout=TIMEOUT)),
    'semaphore': lambda _, office: enter(office.desks.acquire(timeout=TIMEOUT)),
    'barrier': lambda _, office: office.meeting.wait(timeout=TIMEOUT),
    'receive': lambda _, office: enter(office.empty.receive(timeout=TIMEOUT)),
    'result of a job': wait_for_job,
}


async def start_in_cleanup(call):
    """Return a task that was cancelled, and now awaits `call` instead of ending."""

    async def run():
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await call

    task = asyncio.create_task(run())
    await asyncio.sleep(0)
    task.cancel()
    return task


@pytest.mark.parametrize('name', CALLS)
async def test_call_in_cleanup_raises_its_usual_error_at_its_timeout(name):
    office = Office()
    async with serving(office) as cluster, cluster.lock('taken'), office.desks.acquire():
        with pytest.raises(TimeoutError) as usual:
            await asyncio.create_task(CALLS[name](cluster, office))

        task = await start_in_cleanup(CALLS[name](cluster, office))
        await asyncio.wait([task], timeout=TIMEOUT + 1)

        assert not task.cancelled()
        assert type(task.exception()) is usual.type


@pytest.mark.parametrize('delay', [1, pytest.param(TIMEOUT, id='at the timeout')])
async def test_second_cancellation_ends_a_call_in_cleanup(delay):
    office = Office()
    async with serving(office) as cluster:
        task = await start_in_cleanup(CALLS['barrier'](cluster, office))

        asyncio.get_running_loop().call_later(delay, task.cancel)
        await asyncio.wait([task])

        assert task.cancelled()


@pytest.mark.skipif(sys.version_info >= (3, 11, 3), reason='asyncio itself loses that cancellation')
async def test_cancellation_just_before_a_call_is_not_taken_for_its_timeout():
    """Under `asyncio.run`, Ctrl-C cancels the main task like this, while it runs."""

    async def poll():
        asyncio.current_task().cancel()
        await office.meeting.wait(timeout=0)

    office = Office()
    async with serving(office):
        task = asyncio.create_task(poll())
        await asyncio.wait([task])

        assert task.cancelled()
