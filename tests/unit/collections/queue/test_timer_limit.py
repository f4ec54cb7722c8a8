"""At the limit on timers, a job that is already in the queue still gets its delay."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import pytest

from consensual import ConsensualError, command, context
from consensual.collections import PostponeJob, Queue, Retry, RetryJob
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import use_protocol
from tests.support.objects.workers import one_node

pytestmark = in_virtual_time


@dataclass
class Ticking(Queue[str]):
    ticks: int = 0

    @command
    def tick(self) -> None:
        context().call_later(10, self.tick)
        self.ticks += 1


@pytest.fixture(autouse=True, params=[('MAX_TIMERS', 1), ('MAX_TIMERS_SIZE', 10)], ids=str)
def room_for_one_timer(monkeypatch, request):
    name, value = request.param
    monkeypatch.setattr(f'consensual.raft.schedule.state.{name}', value)


async def delay_at_the_limit(queue, signal=PostponeJob):
    await queue.tick()
    job, _ = await queue.put_many(['first', 'second'])
    with suppress(signal):
        async with queue.take(retry=Retry()):
            raise signal(30)
    return job


@pytest.mark.parametrize('signal', [PostponeJob, RetryJob])
async def test_job_keeps_its_delay_and_its_place_and_displaces_no_timer(signal):
    async with one_node(queue := Ticking()):
        job = await delay_at_the_limit(queue, signal)
        await asyncio.sleep(29)
        assert ((await queue.status(job)).state, queue.ticks) == ('delayed', 3)
        await asyncio.sleep(2)
        async with queue.take() as item:
            assert item == 'first'


async def test_cancel_removes_the_timer_and_a_new_delay_is_still_refused():
    async with one_node(queue := Ticking()) as cluster:
        await queue.cancel(await delay_at_the_limit(queue))
        assert cluster.node.overview().timers == 1
        with pytest.raises(ConsensualError, match='no timer was set'):
            await queue.put('new', delay=1)


async def test_protocol_7_still_skips_the_delay(monkeypatch):
    use_protocol(monkeypatch, 7)
    async with one_node(queue := Ticking()):
        assert (await queue.status(await delay_at_the_limit(queue))).state == 'ready'
