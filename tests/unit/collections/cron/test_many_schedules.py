"""`concurrency`, the cost of many schedules, and their table."""

from itertools import pairwise

import pytest

from consensual import Metric
from consensual.collections import JobStatus, Retry
from consensual.testing import LinkConditions
from tests.support.work import count_calls
from tests.unit.collections.cron.sites import at, open_site
from tests.unit.collections.cron.tenants import Database


def test_limit_counts_for_each_call_and_waiting_uses_no_attempt_or_time_limit(site):
    options = {'seconds': 3, 'time_limit': 4, 'retry': Retry(attempts=1)}
    for name in 'ab':
        site.start(name, *(site.schedule(it, **options) for it in 'abcdefghi'), concurrency=2)
    site.visit(at(4, 9))
    assert len(site.runs) == 4
    site.simulation.run(9)
    assert [site.status(it).last_status for it in 'abcdefghi'] == 9 * [JobStatus('done', 1)]


@pytest.mark.parametrize(('is_loaded', 'count'), [(False, 12), (True, 10)])
def test_default_limit_is_the_number_of_schedules_or_ten_with_a_function(site, is_loaded, count):
    schedules = [site.schedule(f'job {number}', seconds=5) for number in range(12)]
    site.start('a', *([Database(*schedules).load] if is_loaded else schedules))
    site.visit(at(4, 9))
    assert len(site.runs) == count


def test_limit_below_one_is_refused(site):
    with pytest.raises(ValueError, match='invalid concurrency 0'):
        site.call(site.cron.run(list, concurrency=0))


def test_idle_slot_of_another_application_writes_little_beside_a_backlog(site):
    site.start('a', *(site.schedule(it, seconds=30) for it in 'ab'), concurrency=1, ttl=300)
    site.start('other', site.schedule('other', '@yearly'), ttl=300)
    site.visit(at(4, 9))
    before = site.node.status.commit_index
    site.simulation.run(20)
    assert site.node.status.commit_index - before <= 100  # ten offers of the waiting run


def count_calls_per_run(count):
    """The runs are due together, and end one by one."""
    with open_site(is_watched=False) as site:
        schedules = [site.schedule(f'job {it}', seconds=it / count) for it in range(count)]
        site.start('a', *schedules)
        with count_calls() as calls:
            site.visit(at(4, 9), seconds=3)
        assert len(site.runs) == count
    return calls[0] / count


@pytest.mark.more
def test_cost_of_a_run_does_not_grow_with_the_number_of_schedules():
    assert count_calls_per_run(80) < 1.1 * count_calls_per_run(20)


def count_calls_of_five_runs(idle):
    with open_site(is_watched=False) as site:
        schedules = [site.schedule(f'idle {number}') for number in range(idle)]
        site.start('a', site.schedule(), *schedules, concurrency=1)
        site.call(site.cron.trigger('job'))  # fills the caches
        site.simulation.run(0.2)
        with count_calls() as calls:
            for _ in range(5):
                site.call(site.cron.trigger('job'))
                site.simulation.run(0.1)
        assert len(site.runs) == 6
    return calls[0]


@pytest.mark.more
def test_idle_schedules_add_little_to_the_cost_of_a_run():
    assert count_calls_of_five_runs(idle=150) < 1.2 * count_calls_of_five_runs(idle=0)


def test_table_starts_with_failed_and_paused_schedules(site):
    site.start(
        'a',
        *(site.schedule(f'job {number}', '0 10 * * *') for number in range(23)),
        site.schedule('sync', error=OSError(), retry=Retry(delay=60)),
        site.schedule('backup', error=OSError('full'), retry=Retry(attempts=1)),
    )
    site.call(site.cron.pause('job 7'))
    site.visit(at(4, 9))
    count, rows = site.call(site.cron.consensual_tabulate(0))
    assert [(it['name'], it['last run'], it['next run']) for it in rows[:3]] == [
        ('backup', 'failed', str(at(5, 9))),
        ('sync', 'retrying', str(at(5, 9))),
        ('job 7', '', 'paused'),
    ]
    assert (count, len(rows), rows[0]['error']) == (25, 25, 'OSError: full')
    assert [it.value for it in site.measure(Metric) if it.name == 'cron_paused_schedules'] == [1]


@pytest.mark.more
def test_scheduler_sends_at_most_200_writes_at_a_time():
    def find_largest_burst(seconds):
        """A round trip takes longer than a step, so a step sees only one batch."""
        revisions = [site.cron.revision]
        for _ in range(seconds * 10):
            site.simulation.run(0.1)
            revisions.append(site.cron.revision)
        return max(later - earlier for earlier, later in pairwise(revisions))

    with open_site(is_watched=False) as site:
        database = Database()
        site.start('a', database.load, concurrency=1, ttl=300)
        site.simulation.network.disturb(LinkConditions(delay=0.1))
        database.rows = [site.schedule(f'job {number}') for number in range(450)]
        assert (find_largest_burst(8), len(site.cron.entries)) == (200, 450)
        database.rows = []
        site.simulation.run(50)
        assert (find_largest_burst(20), len(site.cron.entries)) == (200, 0)


@pytest.mark.more
def test_list_can_change_between_two_batches_of_writes():
    with open_site(is_watched=False) as site:
        database = Database()
        site.start('a', database.load, concurrency=1, ttl=300)
        site.simulation.network.disturb(LinkConditions(delay=1.5))
        rows = database.rows = [site.schedule(f'job {number}') for number in range(700)]
        site.simulation.run(5)
        database.rows = [rows[0], rows[-1], site.schedule('new')]
        site.simulation.run(40)
        owned = [name for name, entry in site.cron.entries.items() if entry.owner]
        assert sorted(owned) == ['job 0', 'job 699', 'new']
        assert 'job 698' not in site.cron.entries


@pytest.mark.more
def test_last_of_many_idle_schedules_runs_on_time():
    with open_site(is_watched=False) as site:
        idle = [site.schedule(f'idle {number}', '@yearly') for number in range(1100)]
        site.start('a', *idle, site.schedule(), concurrency=1)
        site.visit(at(4, 8, 59, 58), seconds=2.1)
        assert site.runs == [('job', at(4, 9), 1)]
