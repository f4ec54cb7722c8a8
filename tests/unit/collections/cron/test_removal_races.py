"""A removal counts only the time without an owner, and ends when the schedule returns."""

import threading

import pytest

from consensual.collections import Retry
from consensual.collections.cron import decisions
from tests.unit.collections.cron.sites import at, open_site
from tests.unit.collections.cron.tenants import Database, names

DELAY = 40
"""Replaces the ten minutes after which a removed schedule is forgotten, to save CPU time."""

LONG = 1000
"""Seconds of a lease or a timeout that outlasts the faults of a test."""


@pytest.fixture(autouse=True)
def _shorten_delay(monkeypatch):
    monkeypatch.setattr(decisions, 'REMOVAL_DELAY', DELAY)


@pytest.fixture
def site():
    with open_site(heartbeat=20, timeout=LONG) as site:
        yield site


def start_both(site, ttl=LONG, **options):
    """Start 'new' with 'kept' and 'job', and 'old' with only 'kept'. Return the stop of 'new'."""
    stop = threading.Event()
    site.start('new', site.schedule('kept'), site.schedule(**options), stop=stop, ttl=LONG)
    site.start('old', site.schedule('kept'), ttl=ttl)
    return stop


def stop_new(site, stop):
    stop.set()
    site.simulation.clients['new'].main.result()


def test_time_with_an_owner_does_not_count(site):
    stop = start_both(site)
    site.simulation.run(DELAY)
    stop_new(site, stop)
    site.simulation.run(DELAY - 5)
    assert names(site) == ['job', 'kept']
    site.simulation.run(10)
    assert names(site) == ['kept']


def test_owner_that_came_and_went_unseen_restarts_the_delay(site):
    stop = start_both(site)
    stop_new(site, stop)
    site.simulation.run(DELAY - 10)
    site.simulation.clients['old'].pause()
    stop.clear()
    site.simulation.clients['new'].restart()
    site.simulation.run(1)
    stop_new(site, stop)
    site.simulation.clients['old'].resume()
    site.simulation.run(DELAY - 5)
    assert names(site) == ['job', 'kept']


def test_outage_of_the_cluster_restarts_the_delay():
    """No process can adopt the schedule during the outage."""
    with open_site() as site:
        stop_new(site, start_both(site, ttl=10))
        site.simulation.run(1)
        site.node.crash()
        site.simulation.run(DELAY)
        site.node.restart()
        site.cron = site.node.machine
        site.simulation.run(DELAY - 5)
        assert names(site) == ['job', 'kept']
        assert site.simulation.run_until(lambda: [*site.cron.entries] == ['kept'], 60)


def test_triggers_do_not_keep_a_removed_schedule(site):
    stop_new(site, start_both(site))
    site.simulation.run(DELAY - 5)
    site.call(site.cron.trigger('job'))
    site.simulation.run(10)
    assert names(site) == ['kept']


def test_schedule_that_returns_while_its_process_waits_for_the_cluster_is_not_deleted(
    site, monkeypatch
):
    """One pass gives up 'other' and deletes 'job'. A cut network holds it between the two.

    'middle' links to 'other'. It has another owner, or the pass would begin by changing that link.
    """
    monkeypatch.setattr(decisions, 'REMOVAL_DELAY', LONG)
    kept, job, middle, other = map(site.schedule, ['kept', 'job', 'middle', 'other'])
    site.start('c', middle, ttl=LONG)
    database = Database(kept, job)
    client = site.start('a', database.load, ttl=1)
    run = site.call(site.cron.trigger('job'))
    database.rows = [kept]
    site.simulation.run(6)
    client.crash()
    site.simulation.run(2)
    database.rows = [kept, middle, other]
    site.start('b', database.load, ttl=LONG)
    site.simulation.run(decisions.DROPPED_RETENTION - 2)
    database.rows = [kept, middle]
    site.simulation.isolate('b')
    site.simulation.run(3)
    database.rows = [kept, middle, job]
    site.simulation.run(5)
    site.simulation.heal()
    site.simulation.run(20)
    assert (site.status().last_job, site.status().host) == (run, 'b')


def test_process_forgets_the_last_of_its_schedules_also_under_a_new_lease(site):
    database = Database(site.schedule())
    client = site.start('a', database.load)
    database.rows = []
    site.simulation.run(6)
    client.pause(15)
    site.simulation.run(decisions.DROPPED_RETENTION + 30)
    assert names(site) == []


def remove_with_a_waiting_run(site):
    """Leave 'job' paused and without an owner, and let its run wait for a retry."""
    retry = Retry(delay=LONG, max_delay=LONG)
    stop = start_both(site, error=OSError(), retry=retry)
    site.visit(at(4, 9))
    site.call(site.cron.pause('job'))
    site.simulation.run(2)
    stop_new(site, stop)


def test_waiting_run_of_a_paused_schedule_is_cancelled_only_after_the_delay(site):
    remove_with_a_waiting_run(site)
    site.simulation.run(DELAY - 5)
    assert site.status().last_status.state == 'delayed'
    site.simulation.run(10)
    assert (site.status().is_paused, site.status().last_status.state) == (True, 'cancelled')


def test_neighbour_of_a_paused_schedule_is_forgotten_once_the_waiting_run_is_cancelled(site):
    client = site.start('new', *map(site.schedule, 'abc'), ttl=1)
    site.call(site.cron.pause('a'))
    client.crash()
    site.simulation.run(2)
    site.call(site.cron.trigger('a'))
    site.start('old', site.schedule('c'), ttl=LONG)
    site.simulation.run(DELAY + 5)
    assert (names(site), site.status('a').last_status.state) == (['a', 'c'], 'cancelled')


def test_late_removal_does_not_cancel_the_run_of_a_new_owner(site):
    """The process 'old' decides to cancel the run while it gets no news of the entries."""
    remove_with_a_waiting_run(site)
    site.simulation.run(DELAY - 2)
    site.simulation.isolate('old')
    site.simulation.run(4)
    site.start('newer', site.schedule('kept'), site.schedule(), ttl=LONG)
    site.simulation.heal()
    site.simulation.run(20)
    assert (site.status().host, site.status().last_status.state) == ('newer', 'delayed')


def test_late_removal_survives_the_deletion_of_its_schedule(site):
    """`forget` cancels the waiting run, but an operator then requeues a failed one."""
    stop = start_both(site, error=OSError(), retry=Retry(attempts=1))
    site.call(site.cron.runs.wait(site.call(site.cron.trigger('job'))))
    site.call(site.cron.pause('job'))
    site.simulation.run(2)
    stop_new(site, stop)
    site.call(site.cron.trigger('job'))
    site.simulation.run(DELAY - 2)
    site.simulation.isolate('old')
    site.simulation.run(4)
    site.call(site.cron.forget('job'))
    site.call(site.cron.runs.retry_failed(1))
    site.simulation.heal()
    site.simulation.run(20)
    site.visit(at(4, 9))
    assert site.runs[1:] == [('kept', at(4, 9), 1)]


def test_deletion_of_another_schedule_does_not_restart_the_delay(site):
    """After a deletion, a process reads all entries again."""
    site.start('other', site.schedule('other'), ttl=1).crash()
    stop_new(site, start_both(site))
    site.simulation.run(DELAY - 5)
    site.call(site.cron.forget('other'))
    site.simulation.run(10)
    assert names(site) == ['kept']
