"""A job that keeps returning to its queue goes to the back, so that it starves no later job."""

import asyncio

import pytest

from consensual.collections import PostponeJob, Queue, RetryJob
from consensual.raft import RELEASE
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import one_node, working
from tests.unit.collections.queue.histories import Replica

RETURNS = {
    'retry': ('consensual_release', {'outcome': {'kind': 'failed', 'delay': 1}}),
    'postponement': ('consensual_release', {'outcome': {'kind': 'unreadable', 'delay': 1}}),
    'unreadable item': ('consensual_release', {'outcome': {'kind': 'unreadable'}}),
    'full quota': ('consensual_postpone', {'error': 'no room', 'retry': None}),
}


def replica_with_jobs(items, *, protocol=RELEASE):
    replica = Replica(protocol)
    replica.apply('letters.configure', {'max_attempts': None})
    replica.apply('letters.put_many', {'items': list(items)})
    return replica


def bring_back_next_job(replica, *, times, how='postponement'):
    command, parameters = RETURNS[how]
    for _ in range(times):
        lease = {'lease': replica.apply('open_lease', [])}
        replica.apply('letters.claim', lease)
        replica.apply(f'letters.{command}', lease | parameters)
        replica.apply('advance', [replica.scheduler.time + 1000])


def take_all(replica):
    """Return the items of the ready jobs, in the order of their delivery."""
    lease = {'lease': replica.apply('open_lease', [])}
    items = ''
    while claimed := replica.apply('letters.claim?', lease):
        items += claimed[0]['item']
    return items


@pytest.mark.parametrize('how', RETURNS)
@pytest.mark.parametrize(
    ('protocol', 'returns', 'order'), [(RELEASE, 4, 'abc'), (RELEASE, 5, 'bca'), (9, 5, 'abc')]
)
def test_job_loses_its_place_at_its_fifth_return(how, protocol, returns, order):
    replica = replica_with_jobs('abc', protocol=protocol)
    bring_back_next_job(replica, times=returns, how=how)
    assert take_all(replica) == order


def test_job_at_the_back_stays_ahead_of_later_jobs_and_of_lower_priorities():
    replica = replica_with_jobs('ab')
    replica.apply('letters.put', {'item': 'z', 'priority': 1})
    bring_back_next_job(replica, times=5)
    replica.apply('letters.put', {'item': 'c'})
    assert take_all(replica) == 'bacz'


@pytest.mark.parametrize(
    ('cancelled', 'rest'),
    [([1], 'bcdef'), ([7], 'bcdea'), ([7, 5, 4, 3], 'ba'), ([1, 5, 4, 3], 'bf')],
)
def test_job_at_the_back_is_cancelled_only_by_its_own_id(cancelled, rest):
    replica = replica_with_jobs('abcde')
    bring_back_next_job(replica, times=5)
    assert replica.apply('letters.put', {'item': 'f'}) == 7
    assert replica.apply('letters.cancel', {'id': 6}) is False  # the number of its place
    for number in cancelled:
        assert replica.apply('letters.cancel', {'id': number})
    assert replica.ask('letters.sizes')['ready'] == len(rest)
    assert take_all(replica) == rest


def test_place_is_forgotten_when_the_application_resets_its_queue():
    replica = replica_with_jobs('a')
    bring_back_next_job(replica, times=5)
    replica.apply('letters.delete_all', {'reuses_ids': True})
    replica.apply('letters.put_many', {'items': list('bcdef')})
    replica.apply('letters.cancel', {'id': 2})  # the number of the old place
    assert take_all(replica) == 'bdef'


@in_virtual_time
@pytest.mark.parametrize('error', [PostponeJob, RetryJob])
async def test_worker_reaches_a_job_behind_jobs_that_always_return(error):
    async def handle(item):
        await asyncio.sleep(1)
        if item == 'stuck':
            raise error(1)

    async with one_node(queue := Queue[str](max_attempts=None)):
        *_, last = await queue.put_many(['stuck'] * 3 + ['sound'], keep=1000)
        async with working(queue, handle, ttl=1000):
            assert (await queue.wait(last, timeout=20)).state == 'done'
