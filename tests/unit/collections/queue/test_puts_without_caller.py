"""A timer or an `on_lease_end` method cannot wait for space, so it may exceed `max_size`."""

import asyncio
from dataclasses import dataclass, field

import pytest

from consensual import Lease, command, context, direct, on_lease_end, with_timeout
from consensual.collections import Queue
from consensual.raft import RELEASE
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import one_node
from tests.unit.collections.queue.histories import Replica


@dataclass
class Office:
    mails: Queue[str] = field(default_factory=lambda: Queue(max_size=1))
    guests: dict[Lease, str] = field(default_factory=dict)

    @command
    def later(self, how: str) -> None:
        context().call_later(1, self.put_one if how == 'put' else self.put_list, how)

    @command
    def greet(self, lease: Lease) -> None:
        self.guests[lease] = 'goodbye'

    @command(raises=TimeoutError)
    def put_one(self, item: str) -> None:
        direct(self.mails.put)(item)

    @command
    def put_list(self, item: str) -> None:
        direct(self.mails.put_many)([item])

    @on_lease_end
    def say_goodbye(self, lease: Lease) -> None:
        direct(self.mails.put)(self.guests.pop(lease))


@in_virtual_time
@pytest.mark.parametrize('how', ['put', 'put_many'])
async def test_timer_and_end_of_a_lease_add_their_jobs_to_a_full_queue(how):
    async with one_node(office := Office()) as cluster:
        await office.mails.put('first')
        async with cluster.lease(ttl=1000) as lease:
            await office.greet(lease)
            await office.later(how)
            await asyncio.sleep(2)
        await asyncio.sleep(2)
        page = await office.mails.list_jobs()
        assert [job.item for job in page.jobs] == ['first', how, 'goodbye']
        with pytest.raises(TimeoutError):
            await office.put_one('from a command')
        with pytest.raises(TimeoutError):
            await with_timeout(office.mails.put, 1)('from a caller')


@pytest.mark.parametrize(('protocol', 'ready'), [(9, 1), (RELEASE, 2)])
def test_timer_exceeds_the_size_only_from_protocol_10_on(protocol, ready):
    replica = Replica(protocol)
    replica.apply('letters.configure', {'max_size': 1})
    replica.apply('letters.put', {'item': 'a'})
    replica.apply('letters.put_later', {'item': 'b'})
    replica.apply('advance', [replica.scheduler.time + 2])
    assert replica.ask('letters.sizes')['ready'] == ready
