"""Neither a job's exception nor its retry policy can end its worker."""

import asyncio
from math import inf

import pytest

from consensual.collections import FailJob, JobStatus, PostponeJob, Queue, Retry, RetryJob
from tests.support.marks import in_virtual_time
from tests.support.objects.workers import Audited, one_node, working

pytestmark = in_virtual_time


class ApiError(Exception):
    def __getattr__(self, name):
        return self.args[0][name]


class ApiRefusal(ApiError, FailJob):
    pass


class ApiGroup(ExceptionGroup):
    def __getattr__(self, name):
        raise KeyError(name)


class OwnTraceback(Exception):
    def with_traceback(self):
        return 'a text'


def with_delay(error, delay):
    error.delay = delay
    return error


class NoDelay(RetryJob):
    def __init__(self):
        self.reason = 'busy'


async def find_status_after(error, queue, **options):
    """Return the status of a job that raises `error`, once the worker has done a second job."""

    async def handle(item):
        if item == 1:
            raise error

    async with one_node(queue), working(queue, handle, **options) as worker:
        bad, good = await queue.put_many([1, 2], keep=9)
        await asyncio.sleep(1)
        assert (worker.done(), await queue.status(good)) == (False, JobStatus('done', 1))
        return await queue.status(bad)


@pytest.mark.parametrize(
    ('error', 'state', 'text'),
    [
        (lambda: ApiError({'status': 500}), 'delayed', "{'status': 500}"),
        (lambda: ApiRefusal({'status': 404}), 'failed', "{'status': 404}"),
        (lambda: ApiGroup('', [OSError()]), 'delayed', 'ApiGroup'),
        (OwnTraceback, 'delayed', 'OwnTraceback'),
        (NoDelay, 'delayed', 'busy'),
        (lambda: with_delay(RetryJob(1, 'busy'), '30'), 'delayed', 'busy'),
        (lambda: with_delay(RetryJob(1, 'busy'), 'Fri, 1 Jan 2027'), 'delayed', 'busy'),
        (lambda: with_delay(RetryJob(1, 'busy'), 10**400), 'delayed', 'busy'),
        (lambda: with_delay(PostponeJob(1, 'busy'), None), 'delayed', 'busy'),
    ],
)
async def test_exception_with_a_faulty_class_is_a_failed_attempt(error, state, text, caplog):
    caplog.set_level('CRITICAL', 'consensual')  # pytest's handler would raise the formatting error
    status = await find_status_after(error(), Queue[int]())
    assert (status.state, status.attempts) == (state, 1)
    assert text in status.error


async def test_policy_that_is_first_sent_with_a_failure_ends_no_worker():
    status = await find_status_after(OSError(), Audited(max_attempts=1), retry=Retry(attempts=inf))
    assert status == JobStatus('delayed', 1, 'OSError')
