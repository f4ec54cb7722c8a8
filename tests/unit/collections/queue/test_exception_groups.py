"""The members of an exception group, such as that of a `TaskGroup`, decide what a job does next."""

import asyncio

import pytest

from consensual.collections import FailJob, JobStatus, Queue, Retry, RetryJob
from consensual.collections.queue.worker.outcomes import MAX_ERROR
from tests.support.objects.workers import now, one_node
from tests.unit.collections.queue.sites import worker_of

pytestmark = [pytest.mark.asyncio, pytest.mark.looptime]

RETRY = Retry(attempts=2, delay=0.01)


async def fail(error):
    raise error


async def fail_in_tasks(*errors):
    async with asyncio.TaskGroup() as group:
        for error in errors:
            group.create_task(fail(error))


async def status_after(*errors):
    async def handle(_):
        await fail_in_tasks(*errors)

    async with one_node(queue := Queue[int]()), worker_of(queue, handle, retry=RETRY):
        return await queue.wait(await queue.put(1))


async def test_group_fails_for_good_if_all_its_members_do():
    status = await status_after(FailJob('a'), ExceptionGroup('', [FailJob('b')]))
    assert status == JobStatus('failed', 1, 'FailJob: a; FailJob: b')


async def test_mixed_group_is_retried():
    status = await status_after(FailJob('a'), OSError('b'))
    assert status == JobStatus('failed', 2, 'FailJob: a; OSError: b')


async def test_stored_error_keeps_the_message_of_a_group():
    status = await status_after(ExceptionGroup('invoice 17 was rejected', [FailJob('no VAT')]))
    error = 'ExceptionGroup: invoice 17 was rejected (1 sub-exception); FailJob: no VAT'
    assert status == JobStatus('failed', 1, error)


async def test_stored_error_keeps_the_note_on_the_error_of_a_task_group():
    async def handle(_):
        try:
            await fail_in_tasks(OSError('no route'))
        except Exception as error:
            error.add_note('while mailing invoice 17')
            raise

    async with one_node(queue := Queue[int]()), worker_of(queue, handle, retry=RETRY):
        status = await queue.wait(await queue.put(1))
    assert status.error.endswith('while mailing invoice 17; OSError: no route')


async def test_messages_of_many_groups_hide_no_cause():
    group = OSError('no route')
    for number in range(10):
        group = ExceptionGroup(f'step {number} ' * 50, [group])
    status = await status_after(group)
    assert 'OSError: no route' in status.error
    assert len(status.error) <= MAX_ERROR


async def test_longest_delay_counts():
    began_at = now()
    await status_after(RetryJob(5), RetryJob(60), OSError(), FailJob())
    assert 60 <= now() - began_at < 65


async def test_group_that_is_itself_a_fail_job_fails_for_good():
    class Hopeless(ExceptionGroup, FailJob):
        pass

    assert (await status_after(Hopeless('', [OSError()]))).attempts == 1


async def test_long_or_repeated_error_hides_no_other():
    status = await status_after(*(ValueError('\ud800' * 2000) for _ in range(20)), OSError('b'))
    assert status.error.endswith('; OSError: b')
    assert status.error.count('ValueError') == 1
    assert len(status.error) <= MAX_ERROR


async def test_errors_that_do_not_fit_are_counted():
    status = await status_after(*(ValueError(number, 'x' * 500) for number in range(30)))
    assert status.error.endswith('; and 25 more')
    assert len(status.error) <= MAX_ERROR


async def test_body_of_take_can_raise_a_group():
    async with one_node(queue := Queue[int]()):
        job = await queue.put(1)
        with pytest.raises(ExceptionGroup):
            async with queue.take(retry=RETRY):
                await fail_in_tasks(FailJob('a'))
        assert await queue.status(job) == JobStatus('failed', 1, 'FailJob: a')


@pytest.mark.parametrize('is_in_group', [False, True])
@pytest.mark.parametrize(
    ('error', 'expected'),
    [
        (FailJob('a'), JobStatus('failed', 1, 'FailJob: a')),
        (RetryJob(600, 'a'), JobStatus('delayed', 1, 'RetryJob: a')),
    ],
)
async def test_body_of_take_decides_without_a_retry_policy(error, expected, is_in_group):
    async with one_node(queue := Queue[int]()):
        job = await queue.put(1)
        with pytest.raises((type(error), ExceptionGroup)):
            async with queue.take():
                raise ExceptionGroup('', [error]) if is_in_group else error
        assert await queue.status(job) == expected
