"""Brings single jobs into a state."""

from contextlib import suppress

from consensual.collections import FailJob, Retry
from tests.support.objects.workers import working


async def render(size):
    return 'x' * int(size)


async def keep_result(queue, size, keep=600):
    number = await queue.put(str(size), keep=keep)
    async with working(queue, render):
        await queue.wait(number)
    return number


async def fail_next(queue, reason='no address'):
    with suppress(FailJob):
        async with queue.take(retry=Retry(), ttl=600):
            raise FailJob(reason)
