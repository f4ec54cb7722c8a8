"""Rules that hold whichever turn of the event loop a pause or a cancellation falls into."""

import asyncio
from contextlib import suppress

import pytest

from consensual import LockLost, check_held
from consensual.raft import RELEASE
from tests.support.objects.clusters import one_node, use_protocol
from tests.unit.raft.node.blockable import on_blockable_loop

MAX_TURNS = 200


async def hold(cluster, body):
    with suppress(LockLost):
        async with cluster.lock('x', ttl=0.5) as token:
            await body(token)


async def run_job(cluster, body):
    await cluster.run_exclusively('x', body, ttl=0.5)


async def pass_turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.mark.parametrize('call', [hold, run_job])
@pytest.mark.parametrize('protocol', [2, 3, RELEASE])
@on_blockable_loop
async def test_work_never_begins_with_a_lock_that_was_lost_in_a_pause(call, protocol, monkeypatch):
    use_protocol(monkeypatch, protocol)
    is_held = []

    async def body(_):
        is_held.append(False)
        check_held()
        is_held[-1] = True

    async with one_node() as cluster:
        for turns in range(MAX_TURNS):
            task = asyncio.create_task(call(cluster, body))
            before = len(is_held)
            await pass_turns(turns)
            has_begun = len(is_held) > before
            asyncio.get_running_loop().block(0.6)
            await task
            await asyncio.sleep(0.1)
            if has_begun:
                break
    assert 2 < turns < MAX_TURNS - 1
    assert all(is_held)


@pytest.mark.parametrize('protocol', [2, 3, RELEASE])
@on_blockable_loop
async def test_cancelled_job_ends_and_frees_its_lock(protocol, monkeypatch, caplog):
    """The job fails, so only the cancellation can end the call."""
    use_protocol(monkeypatch, protocol)

    async def fail(_):
        await asyncio.sleep(0)
        raise ValueError

    async with one_node() as cluster:
        for turns in range(MAX_TURNS):
            task = asyncio.create_task(cluster.run_exclusively('x', fail, ttl=60))
            await pass_turns(turns)
            has_failed = 'will be run again' in caplog.text
            task.cancel()
            await asyncio.wait([task], timeout=0.5)
            assert task.cancelled()
            async with cluster.lock('x', timeout=0):
                pass
            if has_failed:
                break
    assert 2 < turns < MAX_TURNS - 1
    assert [each for each in caplog.records if each.name == 'asyncio'] == []


@on_blockable_loop
async def test_cancellation_is_not_lost_if_the_job_has_just_returned():
    """Otherwise a caller that runs jobs in a loop would never stop."""
    async with one_node() as cluster:
        for turns in range(MAX_TURNS):
            task = asyncio.create_task(run_job(cluster, lambda _: asyncio.sleep(0)))
            await pass_turns(turns)
            if not task.cancel():
                break
            await asyncio.wait([task], timeout=0.5)
            assert task.cancelled()
    assert 2 < turns < MAX_TURNS - 1
