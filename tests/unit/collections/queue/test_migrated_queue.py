"""`migrate_backup` converts or deletes the jobs of a queue, whatever their state."""

import asyncio
from dataclasses import dataclass, field

import pytest

from consensual import QuotaExceeded
from consensual.collections import Queue, QueueSizes, Retry
from tests.support.marks import in_virtual_time
from tests.support.objects.migrating import back_up, migrate, restored, start
from tests.support.waiting import until

pytestmark = in_virtual_time

DONE, FAILED, TAKEN, DELAYED, READY = range(1, 6)


@dataclass
class Old:
    mails: Queue[str] = field(default_factory=Queue)


@dataclass
class Office:
    outbox: Queue[list[str]] = field(default_factory=Queue)


@dataclass
class New:
    office: Office = field(default_factory=Office)


async def fill(cluster, queue, lease, make_item):
    await queue.put(make_item('done'), keep=40)
    async with queue.take():
        pass
    await queue.configure(max_attempts=1)
    await queue.put(make_item('failed'))
    async with cluster.lease() as lost:
        await queue.claim(lost)
    await until(lambda: queue.failed)
    await queue.configure(max_attempts=3)
    await queue.put(make_item('taken'))
    await queue.claim(lease)
    await queue.put(make_item('delayed'), delay=30)
    await queue.put(make_item('ready'), key='key')


async def store(folder):
    async with start(Old()) as cluster, cluster.lease(ttl=20) as lease:
        await fill(cluster, cluster.state.mails, lease, str)
        await back_up(cluster, folder)


def convert(state, timers):
    queue = state.pop('mails')
    state['office'] = {'outbox': queue}
    for job in (queue['jobs'] | queue['failed']).values():
        job['item'] = [job['item']]
    for timer in timers:
        timer['command'] = timer['command'].replace('mails.', 'office.outbox.')
    return queue


async def test_jobs_of_all_states_arrive_with_their_keys_and_results(tmp_path):
    await store(tmp_path)
    migrate(tmp_path, New(), convert)
    async with restored(tmp_path, New()) as cluster:
        queue = cluster.state.office.outbox
        assert await queue.sizes() == QueueSizes(1, 1, 1, 1)
        assert (await queue.status(DONE)).state == 'done'
        assert await queue.put(['again'], key='key') == READY
        assert await queue.retry_failed(FAILED)
        items = []
        for _ in range(4):
            async with queue.take(timeout=60) as item:
                items += item
        assert items == ['failed', 'ready', 'taken', 'delayed']
        await until(lambda: queue.consensual_size == 0, pause=1)
        assert await queue.put(['new']) > READY


@pytest.mark.more
async def test_size_is_that_of_a_queue_that_always_had_the_new_items(tmp_path):
    await store(tmp_path)
    new = New()
    with pytest.raises(ValueError, match='mails'):  # a second try may reuse the object
        migrate(tmp_path, new)
    migrated = migrate(tmp_path, new, convert).office.outbox
    async with start(New()) as cluster, cluster.lease() as lease:
        queue = cluster.state.office.outbox
        await fill(cluster, queue, lease, lambda text: [text])
        assert migrated.consensual_tallies == queue.consensual_tallies


@pytest.mark.more
@pytest.mark.parametrize('error', [OSError, QuotaExceeded])
async def test_job_that_waits_for_another_attempt_keeps_its_size(tmp_path, error):
    async with start(Old()) as cluster:
        queue = cluster.state.mails
        await queue.put('')
        with pytest.raises(error):
            async with queue.take(retry=Retry()):
                raise error('no room')
        await back_up(cluster, tmp_path)
    assert migrate(tmp_path, Old()).mails.consensual_tallies == queue.consensual_tallies


@pytest.mark.more
async def test_deleted_jobs_and_results_leave_nothing_behind(tmp_path):
    def delete(state, timers):
        queue = convert(state, timers)
        for records in queue['jobs'], queue['failed'], queue['consensual_results']['kept']:
            records.clear()

    await store(tmp_path)
    migrate(tmp_path, New(), delete)
    async with restored(tmp_path, New()) as cluster:
        queue = cluster.state.office.outbox
        assert await queue.sizes() == QueueSizes(0, 0, 0, 0)
        assert queue.consensual_size == 0
        await until(lambda: cluster.node.schedule.is_empty, pause=1)
        await queue.put(['new'], key='key')
        async with queue.take() as item:
            assert item == ['new']


@pytest.mark.more
async def test_conversion_that_would_strand_a_job_or_result_is_refused(tmp_path):
    mistakes = {
        f'job {DELAYED} would stay': lambda _, timers: timers.pop(0),
        'stay delayed': lambda _, timers: timers[0].update(time=0),
        'never expire': lambda _, timers: timers.pop(),
        f'job {FAILED} is not': lambda queue, _: queue['jobs'].update(queue.pop('failed')),
        rf'failed\[{FAILED}\].item': lambda queue, _: queue['failed'][f'{FAILED}'].update(item=''),
    }
    await store(tmp_path)
    for text, mistake in mistakes.items():

        def convert_wrongly(state, timers, mistake=mistake):
            mistake(convert(state, timers), timers)

        with pytest.raises(ValueError, match=f'state.office.outbox.*{text}'):
            migrate(tmp_path, New(), convert_wrongly)
    assert not (tmp_path / 'new.db').exists()


async def test_results_expire_after_a_migration_that_has_dropped_the_last_one_and_its_timer(
    tmp_path,
):
    def drop_results(state, timers):
        state['mails']['consensual_results']['kept'].clear()
        timers.pop()

    await store(tmp_path)
    migrate(tmp_path, Old(), drop_results)
    async with restored(tmp_path, Old()) as cluster:
        queue = cluster.state.mails
        number = await queue.put('', keep=50)
        await queue.cancel(number)
        await asyncio.sleep(51)
        assert (await queue.status(number)).state == 'gone'
