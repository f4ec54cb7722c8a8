"""The loss of a lock, lease or permit is logged if no exception can report it."""

import asyncio
from contextlib import AsyncExitStack, aclosing, nullcontext, suppress

import pytest

from consensual import LeaseLost, LockLost
from consensual.collections import Semaphore
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import one_node, three_nodes
from tests.support.waiting import until

pytestmark = in_virtual_time

TTL = 2

each_block = pytest.mark.parametrize(
    'open_block',
    [
        lambda it: it.lock('printer', ttl=TTL),
        lambda it: it.lease(ttl=TTL),
        lambda it: it.state.acquire(ttl=TTL),
    ],
    ids=['lock', 'lease', 'permit'],
)


def count_warnings(caplog: pytest.LogCaptureFixture) -> int:
    return sum('was lost while the task' in text for text in caplog.messages)


async def have_outage(cluster) -> None:
    await cluster.node.stop()
    await asyncio.sleep(2 * TTL)


@each_block
async def test_loss_after_gather_is_logged_while_the_work_runs(open_block, caplog):
    async with one_node(Semaphore(1)) as cluster:
        stack = AsyncExitStack()
        await asyncio.gather(stack.enter_async_context(open_block(cluster)))
        await asyncio.sleep(2 * TTL)
        assert count_warnings(caplog) == 0
        await have_outage(cluster)
        assert count_warnings(caplog) == 1
        with pytest.raises((LockLost, LeaseLost)):
            await stack.aclose()


@each_block
@pytest.mark.parametrize('guard', [aclosing, nullcontext], ids=['closed', 'kept'])
async def test_loss_in_a_suspended_generator_is_logged_once(open_block, guard, caplog):
    async def produce():
        async with open_block(cluster):
            yield

    async def consume():
        async with guard(items):
            async for _ in items:
                await have_outage(cluster)

    async with one_node(Semaphore(1)) as cluster:
        items = produce()
        await asyncio.wait([asyncio.create_task(consume())])
        assert count_warnings(caplog) == 1
        await items.aclose()
    assert count_warnings(caplog) == 1


@each_block
async def test_block_in_the_working_task_raises_instead(open_block, caplog):
    async def work():
        async with open_block(cluster):
            await have_outage(cluster)

    async with one_node(Semaphore(1)) as cluster:
        with pytest.raises((LockLost, LeaseLost)):
            await asyncio.create_task(work())
    assert count_warnings(caplog) == 0


async def test_exclusive_job_resumes_after_a_failed_task_group_and_a_loss():
    """On Python 3.11, the same body in a plain `lock` block ends with `CancelledError`."""
    tokens = []

    async def fail():
        raise ValueError

    async def job(token):
        with suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(fail())
        tokens.append(token)
        if len(tokens) == 1:
            await asyncio.Event().wait()

    async with three_nodes() as (cluster, *others):
        running = asyncio.create_task(cluster.run_exclusively('job', job, ttl=TTL))
        await until(lambda: tokens)
        await asyncio.gather(*map(have_outage, others))
        await asyncio.gather(*(other.node.start() for other in others))
        await asyncio.wait_for(running, 60)
    assert len(tokens) == 2
