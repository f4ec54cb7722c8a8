"""Tasks that share one `contextvars.Context` overwrite each other's list of enclosing blocks."""

import asyncio
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field

import pytest

from consensual import Cluster, LeaseLost, check_held
from consensual.collections import Queue
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = [*in_virtual_time, needs_virtual_time]

TTL = 100


@dataclass
class Office:
    mails: Queue[int] = field(default_factory=lambda: Queue[int](max_attempts=1))


def make_cluster():
    return Cluster('memory://a', peers=['memory://a'], state=Office(), data=None, heartbeat=5)


def pass_deadline(monkeypatch):
    """Move the clock past the holder's deadline, at 90 % of the ttl, but not the cluster's."""
    loop = asyncio.get_running_loop()
    clock = loop.time
    monkeypatch.setattr(loop, 'time', lambda: clock() + 0.91 * TTL)


async def test_each_task_finishes_the_job_that_it_takes():
    async def take():
        async with mails.take() as item:
            return item

    async with make_cluster() as cluster:
        mails = cluster.state.mails
        jobs = await mails.put_many([1, 2, 3], keep=TTL)
        context = Context()
        items = await asyncio.gather(*(asyncio.create_task(take(), context=context) for _ in jobs))
        assert sorted(items) == [1, 2, 3]
        assert [(await mails.wait(job)).state for job in jobs] == ['done'] * 3


async def test_job_fails_if_its_task_swallows_the_loss_of_its_lease(monkeypatch):
    is_told = asyncio.Event()

    async def take_and_lose():
        async with mails.take(ttl=TTL):
            pass_deadline(monkeypatch)
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            monkeypatch.undo()  # a renewal that was in flight has saved the lease
            is_told.set()

    async def hold_lease():
        async with cluster.lease(ttl=10 * TTL):
            await is_told.wait()

    async with make_cluster() as cluster:
        mails = cluster.state.mails
        context = Context()
        taker = asyncio.create_task(take_and_lose(), context=context)
        await asyncio.sleep(1)
        sibling = asyncio.create_task(hold_lease(), context=context)
        await asyncio.sleep(1)
        job = await mails.put(1, keep=10 * TTL)
        with pytest.raises(LeaseLost):
            await taker
        await sibling
        assert (await mails.wait(job)).state == 'failed'


async def test_exclusive_job_runs_although_another_task_has_left_a_lock():
    async def job(_token):
        return 'ran'

    async def use_other_lock():
        async with cluster.lock('other'):
            pass

    async with make_cluster() as cluster:
        context = Context()
        async with cluster.lock('leader'):
            leader = asyncio.create_task(cluster.run_exclusively('leader', job), context=context)
            await asyncio.sleep(1)
            await asyncio.create_task(use_other_lock(), context=context)
        assert await leader == 'ran'


async def test_periodic_job_goes_on_although_another_task_is_told_of_its_own_loss(monkeypatch):
    is_running, is_told, tokens = asyncio.Event(), asyncio.Event(), []

    async def job(token):
        tokens.append(token)
        is_running.set()
        await is_told.wait()

    async def lose_lease():
        async with cluster.lease(ttl=TTL):
            await is_running.wait()
            pass_deadline(monkeypatch)
            with pytest.raises(LeaseLost):
                check_held()
            monkeypatch.undo()
            is_told.set()

    async with make_cluster() as cluster:
        context = Context()
        async with cluster.lock('often'):
            call = cluster.run_exclusively('often', job, every=1, ttl=10 * TTL)
            leader = asyncio.create_task(call, context=context)
            await asyncio.sleep(1)
            sibling = asyncio.create_task(lose_lease(), context=context)
            await asyncio.sleep(1)
        await sibling
        await asyncio.sleep(2.5)
        assert (leader.done(), tokens) == (False, tokens[:1] * 3)
        leader.cancel()
        await asyncio.wait([leader])
