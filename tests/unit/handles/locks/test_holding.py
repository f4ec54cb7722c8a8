"""What ends the work of a holder, whichever kind of lock or lease it has."""

import asyncio
import os
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import partial
from math import inf
from types import SimpleNamespace

import pytest

from consensual import LockLost, check_held
from consensual.raft.calls.holding import CLEANUP_TIME, Holding, adopt, find_noticed_loss
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import LIMIT, start_thread
from tests.support.waiting import until

pytestmark = in_virtual_time


def hold():
    """Return a block whose deadline never comes."""
    return Holding('a lock', lambda: inf, lambda: LockLost('as scripted'))


async def swallow_cancellation():
    with pytest.raises(asyncio.CancelledError):
        await asyncio.sleep(2 * CLEANUP_TIME)


@contextmanager
def as_forked_child():
    with pytest.MonkeyPatch.context() as patch:
        child = SimpleNamespace(getpid=lambda: os.getpid() + 1)
        patch.setattr('consensual.raft.calls.holding.os', child)
        yield


async def test_body_is_cancelled_until_it_ends_and_a_loss_before_the_deadline_is_raised():
    with pytest.raises(LockLost), hold() as holding:  # noqa: PT012
        holding.lose()
        for _ in range(3):
            await swallow_cancellation()
    await asyncio.sleep(2 * CLEANUP_TIME)
    assert not asyncio.current_task().cancelling()


async def test_second_report_of_a_loss_does_not_interrupt_the_cleanup():
    with suppress(LockLost), hold() as holding:
        holding.lose()
        await swallow_cancellation()
        holding.lose()
        cleanup = asyncio.create_task(asyncio.sleep(1))
        await cleanup
    assert not cleanup.cancelled()


@pytest.mark.parametrize('event', ['loss', 'revocation', 'end'])
async def test_sleeping_thread_is_woken_long_before_the_deadline(event):
    with suppress(LockLost), hold() as holding:
        thread = start_thread(partial(copy_context().run, check_held, 2 * LIMIT))
        wait_until_asleep(holding)
        if event == 'loss':
            holding.lose()
            await swallow_cancellation()
        elif event == 'revocation':
            holding.revoke('the job was aborted')
        if event != 'end':
            thread.exception(LIMIT)
    assert isinstance(thread.exception(LIMIT), LockLost)


def wait_until_asleep(holding):
    """Wait in real time, because a thread does not follow the virtual clock."""
    start_thread(lambda: asyncio.run(until(lambda: holding.sleepers))).result(LIMIT)


@pytest.mark.parametrize(
    ('ending', 'error'), [('release', RuntimeError), ('left', RuntimeError), ('abort', LockLost)]
)
async def test_task_that_outlives_an_inherited_block_still_learns_of_its_abort(ending, error):
    async def outlive():
        with hold(), hold():
            await asyncio.sleep(2)
        with pytest.raises(error):
            check_held()

    with hold() as holding:
        task = asyncio.create_task(outlive())
        await asyncio.sleep(1)
        if ending == 'abort':
            holding.revoke('the job was aborted')
        elif ending == 'left':
            holding.is_left = True
            await task
    await task


async def test_inherited_block_counts_again_after_each_block_of_the_task_but_not_inside():
    async def clean_up():
        for _ in range(2):
            with hold(), hold():
                check_held()
            with pytest.raises(LockLost):
                check_held()

    with hold() as holding:
        holding.revoke('the job was aborted')
        await asyncio.create_task(clean_up())


async def test_block_that_ends_in_another_task_leaves_the_blocks_of_that_task_alone():
    async def enter():
        return hold().__enter__()

    dropped = await asyncio.create_task(enter())
    with hold():
        dropped.__exit__(None, None, None)
        check_held()


async def test_thread_that_outlives_an_inherited_block_can_check_a_lock_of_its_own():
    with hold():
        of_thread = copy_context()
    with hold() as own:
        of_thread.run(adopt, [own])
        of_thread.run(check_held)


async def test_forked_child_with_a_lock_of_its_own_ignores_that_of_its_parent():
    with hold() as parents, as_forked_child():
        parents.revoke('the child sees no renewal')
        with pytest.raises(LockLost):
            check_held()
        assert find_noticed_loss() is None
        with hold():
            check_held()


async def test_callback_of_another_event_loop_may_wait():
    async def check_in_callback():
        checks = []
        asyncio.get_running_loop().call_soon(lambda: checks.append(check_held(0.001)))
        await asyncio.sleep(0)
        return checks

    with hold():
        thread = start_thread(partial(copy_context().run, asyncio.run, check_in_callback()))
        assert thread.result(LIMIT) == [None]
