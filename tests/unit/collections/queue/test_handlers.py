"""What a worker makes of unusual handlers, results and exceptions."""

import asyncio
import pickle
from math import inf

import pytest

from consensual import QuotaExceeded
from consensual.collections import (
    FailJob,
    JobStatus,
    PostponeJob,
    Queue,
    Retry,
    RetryJob,
    current_delivery,
)
from consensual.collections.queue.worker.threads import ThreadPool
from tests.support.objects.clusters import LIMIT
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import Audited, echo, one_node, working


@in_virtual_time
async def test_handler_that_would_not_run_is_refused():
    async def generate(item):
        yield item

    async with one_node(queue := Queue[int]()), asyncio.timeout(1):
        with pytest.raises(TypeError, match='invalid handler'):
            await queue.work(generate)


@in_virtual_time
async def test_timeout_of_the_handler_itself_is_its_error():
    async def handle(_):
        raise TimeoutError('the mail server')

    options = {'time_limit': 60, 'retry': Retry(attempts=1)}
    async with one_node(queue := Queue[int]()), working(queue, handle, **options):
        status = await queue.wait(await queue.put(1))
    assert status == JobStatus('failed', 1, 'TimeoutError: the mail server')


@in_virtual_time
async def test_retry_at_a_time_that_has_passed_is_immediate():
    async def handle(_):
        if current_delivery().attempt == 1:
            raise RetryJob(-5)

    async with one_node(queue := Queue[int]()), working(queue, handle):
        assert (await queue.wait(await queue.put(1, keep=9), timeout=1)).state == 'done'


@in_virtual_time
async def test_invalid_policy_is_refused_before_it_can_cost_an_attempt():
    async with one_node(queue := Queue[int]()), asyncio.timeout(1):
        number = await queue.put(1)
        with pytest.raises(TypeError, match='invalid retry'):
            await queue.work(echo, retry=3)
        with pytest.raises(TypeError, match='invalid retry'):
            async with queue.take(retry=3):
                pass
        assert await queue.status(number) == JobStatus('ready')


@pytest.mark.parametrize('cls', [Queue[int], Audited])
@in_virtual_time
async def test_result_that_nobody_keeps_need_not_be_json(cls):
    async def handle(_):
        return object()

    async with one_node(queue := cls()), working(queue, handle):
        assert await queue.wait(await queue.put(1)) == JobStatus('gone')


@in_virtual_time
async def test_result_that_cannot_be_kept_is_explained_without_a_traceback(caplog):
    """The traceback would have no line of the handler, which has already returned."""

    async def handle(_):
        return object()

    async with one_node(queue := Queue[int]()), working(queue, handle):
        status = await queue.wait(await queue.put(1, keep=60))

    assert "model_dump(mode='json')" in status.error
    errors = [record for record in caplog.records if record.levelname == 'ERROR']
    assert [(status.error.endswith(each.getMessage()[-50:]), each.exc_info) for each in errors] == [
        (True, None)
    ]


@in_virtual_time
async def test_exception_whose_causes_form_a_cycle_is_handled_like_any_other():
    async def handle(_):
        first, second = OSError('first'), OSError('second')
        second.__cause__ = first
        raise first from second

    async with one_node(queue := Queue[int]()), working(queue, handle, retry=Retry(attempts=1)):
        assert await queue.wait(await queue.put(1)) == JobStatus('failed', 1, 'OSError: first')


@pytest.mark.parametrize(
    ('cause', 'attempts'),
    [
        (ExceptionGroup('', [QuotaExceeded('no room')]), 0),
        (ExceptionGroup('', [QuotaExceeded('no room'), KeyError()]), 1),
    ],
)
@in_virtual_time
async def test_attempt_is_refunded_only_if_the_quota_is_its_only_cause(cause, attempts):
    async def handle(_):
        raise OSError from cause

    async with one_node(queue := Queue[int]()), working(queue, handle):
        number = await queue.put(1)
        await asyncio.sleep(0.5)
        status = await queue.status(number)
    assert (status.state, status.attempts) == ('delayed', attempts)


@in_virtual_time
async def test_handler_can_give_up_because_of_the_quota():
    async def handle(_):
        raise FailJob from QuotaExceeded('no room')

    async with one_node(queue := Queue[int]()), working(queue, handle):
        assert (await queue.wait(await queue.put(1), timeout=1)).state == 'failed'


def test_retry_after_an_endless_delay_is_refused():
    with pytest.raises(ValueError, match='invalid delay'):
        RetryJob(inf)


@pytest.mark.parametrize('cls', [RetryJob, PostponeJob])
def test_delay_that_was_passed_by_name_can_come_from_another_process(cls):
    assert pickle.loads(pickle.dumps(cls(delay=3))).delay == 3  # noqa: S301


@pytest.mark.asyncio
async def test_call_is_never_given_to_a_thread_that_has_ended():
    pool = ThreadPool()
    async with asyncio.timeout(LIMIT):
        running, _ = pool.call(abs, -1), await pool.call(abs, -2)
        await running
        running = pool.call(abs, -3)
        pool.end_threads()
        await running
        assert await pool.call(abs, -4) == (4, None)
    pool.end_threads()
