"""What nodes replay of a `Cron`. Do not adapt these tests: a change needs a protocol version."""

from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, datetime

import pytest

from consensual import Lease, command, direct
from consensual.collections import Cron, Queue
from consensual.collections.cron import CronEntry, CronRun
from consensual.testing import check_commands
from tests.support.objects.workers import one_node

DUE = datetime(2027, 1, 4, 9, tzinfo=UTC)
PLAN = {'a key of a later release': 'any text'}
A, B = Lease(1), Lease(2)


def swap(cron, lease, revision, due=None, plan=PLAN, name='job'):
    return direct(cron.consensual_swap)(lease, name, revision, plan, 60.0, due)


def items(cron):
    return [job.item for job in cron.runs.jobs.values()]


def test_swap_takes_ownership_stores_any_plan_and_puts_a_job():
    cron = Cron()
    assert swap(cron, A, 0)
    assert swap(cron, B, 1, DUE, {'other': 'plan'})
    assert cron.entries == {'job': CronEntry({'other': 'plan'}, 60.0, B, job=1, revision=2)}
    assert items(cron) == [CronRun('job', DUE)]


@pytest.mark.parametrize('revision', [0, 1, 3])
@pytest.mark.parametrize('plan', [PLAN, None])
def test_swap_with_another_revision_changes_nothing(revision, plan):
    cron = Cron()
    swap(cron, A, 0)
    swap(cron, A, 1)
    before = deepcopy(cron)
    assert not swap(cron, B, revision, DUE, plan)
    assert cron == before


def test_revision_of_a_forgotten_entry_never_returns():
    cron = Cron()
    swap(cron, A, 0)
    assert swap(cron, A, 1, plan=None)
    assert cron.entries == {}
    swap(cron, A, 0)
    assert not swap(cron, A, 1, DUE)


def test_swap_during_an_unfinished_run_changes_nothing():
    cron = Cron()
    swap(cron, A, 0)
    direct(cron.trigger)('job')
    before = deepcopy(cron)
    assert not swap(cron, A, 2, DUE, {'other': 'plan'})
    assert cron == before


def test_full_queue_refuses_a_job_but_not_an_owner():
    cron = Cron(runs=Queue[CronRun](max_size=1))
    swap(cron, A, 0, DUE, name='other')
    assert swap(cron, A, 0)
    before = deepcopy(cron)
    text = (
        'no job was added, because the queue of runs has reached its max_size: wait until a run '
        'has ended, or call runs.configure(max_size=None)'
    )
    for call in (lambda: swap(cron, B, 2, DUE), lambda: direct(cron.trigger)('job')):
        with pytest.raises(TimeoutError) as raised:
            call()
        assert (str(raised.value), cron) == (text, before)


def test_end_of_a_lease_clears_only_its_ownerships():
    cron = Cron()
    swap(cron, A, 0)
    swap(cron, B, 0, name='other')
    direct(cron.consensual_disown)(A)
    assert [(it.owner, it.revision) for it in cron.entries.values()] == [(None, 3), (B, 2)]


def test_trigger_returns_the_unfinished_run():
    cron = Cron()
    swap(cron, A, 0)
    assert [direct(cron.trigger)('job'), direct(cron.trigger)('job')] == [1, 1]
    assert (items(cron), cron.entries['job'].job) == ([CronRun('job', None)], 1)


def test_trigger_adds_a_run_if_the_application_has_deleted_the_unfinished_one():
    cron = Cron()
    swap(cron, A, 0, DUE)
    cron.runs.jobs.clear()
    cron.runs.ready.clear()
    assert (direct(cron.trigger)('job'), items(cron)) == (2, [CronRun('job', None)])


def test_trigger_refuses_an_unknown_name():
    with pytest.raises(LookupError) as raised:
        direct(Cron().trigger)('café')
    assert (
        str(raised.value) == r"there is no schedule 'caf\xe9': schedules() lists those that exist"
    )


def test_forget_cancels_the_waiting_run():
    cron = Cron()
    swap(cron, A, 0, DUE)
    assert [direct(cron.forget)('job'), direct(cron.forget)('job')] == [True, False]
    assert (cron.entries, direct(cron.runs.status)(1).state) == ({}, 'cancelled')


def test_forget_cancels_an_earlier_run_that_was_retried():
    cron = Cron(runs=Queue[CronRun](max_attempts=1))
    swap(cron, A, 0)
    for _ in range(2):
        direct(cron.trigger)('job')
        direct(cron.runs.claim)(B)
        direct(cron.runs.take_back)(B)
    direct(cron.runs.retry_failed)(1)
    direct(cron.forget)('job')
    assert [direct(cron.runs.status)(job).state for job in (1, 2)] == ['cancelled', 'failed']


@dataclass
class Shop:
    cron: Cron = field(default_factory=Cron)

    @command
    def close(self) -> int:
        return direct(self.cron.trigger)('job')


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_command_of_the_application_can_trigger_a_run():
    async with one_node(shop := Shop()) as cluster, cluster.lease() as lease:
        await shop.cron.consensual_swap(lease, 'job', 0, PLAN, 60, None)
        assert (await shop.cron.runs.status(await shop.close())).state == 'ready'


@pytest.mark.more
def test_commands_do_the_same_in_each_process_and_after_a_restart():
    calls = [
        ('consensual_swap', A, 'job', 0, PLAN, 60, None),
        ('consensual_swap', A, 'job', 1, PLAN, 60, DUE),
        ('trigger', 'job'),
        ('consensual_swap', B, 'other', 0, PLAN, 60, DUE),
        ('forget', 'job'),
    ]
    check_commands(Cron, calls)
