"""A run can be aborted or postponed, and the runs of its schedule still never overlap."""

import asyncio

import pytest

from consensual import Lease, direct
from consensual.collections import Cron, JobStatus, PostponeJob, Retry, Schedule
from tests.unit.collections.cron.sites import at


def start_slow_to_stop(site):
    """Start a run at 9:00 that hangs, and needs 5 s to stop. Return the events of all runs."""
    events = []

    async def job(due):
        events.append(('began', due.hour))
        try:
            await asyncio.sleep(9999)
        except asyncio.CancelledError:
            await asyncio.sleep(5)
            events.append(('ended', due.hour))
            raise

    site.start('a', Schedule('job', '0 9,10 * * *', job), concurrency=2)
    site.visit(at(4, 9), seconds=3)
    return events


def test_overdue_run_starts_when_the_aborted_one_has_ended(site):
    events = start_slow_to_stop(site)
    site.visit(at(4, 10))
    assert site.call(site.cron.runs.abort(1))
    site.simulation.run(8)
    assert events == [('began', 9), ('ended', 9), ('began', 10)]
    assert site.call(site.cron.runs.status(1)) == JobStatus('cancelled', 1, 'aborted')


def test_trigger_neither_overlaps_an_aborted_run_nor_returns_it(site):
    events = start_slow_to_stop(site)
    assert site.call(site.cron.runs.abort(1))
    with pytest.raises(TimeoutError, match=r'runs\.wait\(1\)'):
        site.call(site.cron.trigger('job'))
    site.call(site.cron.runs.wait(1))
    assert site.call(site.cron.trigger('job')) == 2
    site.simulation.run(1)
    assert events == [('began', 9), ('ended', 9), ('began', 9)]


def test_postponed_run_keeps_its_due_time_and_its_only_attempt(site):
    site.start('a', site.schedule(error=PostponeJob(2), retry=Retry(attempts=1)))
    site.visit(at(4, 9), seconds=6)
    assert site.runs == [('job', at(4, 9), 1)] * 3


def test_nodes_queue_no_due_run_while_an_aborted_one_is_taken():
    cron = Cron()
    swap = direct(cron.consensual_swap)
    assert swap(Lease(1), 'job', 0, {}, 60.0, at(4, 9))
    direct(cron.runs.abort)(direct(cron.runs.claim)(Lease(2)).id)
    assert not swap(Lease(1), 'job', 1, {}, 60.0, at(4, 10))
    assert [*cron.runs.jobs] == [1]
