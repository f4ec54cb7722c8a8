"""What happens to a run after the death of its process."""

from consensual.collections import Retry
from tests.unit.collections.cron.sites import at


def test_run_without_a_limit_of_attempts_continues_after_the_shortest_delay(site):
    site.call(site.cron.runs.configure(max_attempts=None))
    slow = site.schedule('slow', '@yearly', retry=Retry(delay=3600, max_delay=3600))
    client = site.start('a', slow, site.schedule(seconds=9999, retry=Retry(delay=1)), ttl=3)
    site.visit(at(4, 9))
    client.restart()
    site.simulation.run(10)
    assert site.runs == [('job', at(4, 9), 1), ('job', at(4, 9), 2)]


def test_trigger_returns_the_waiting_run_of_a_schedule_that_was_adopted_days_late(site):
    retry = Retry(delay=3600, max_delay=3600)
    client = site.start('a', site.schedule(error=OSError(), retry=retry), ttl=1)
    site.visit(at(4, 9))
    client.crash()
    site.visit(at(9, 8))
    site.start('b', site.schedule())
    assert (site.status().host, site.call(site.cron.trigger('job'))) == ('b', 1)
