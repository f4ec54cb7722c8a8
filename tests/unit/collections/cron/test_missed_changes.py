"""A process notices what has changed while it was away, even if the revisions look the same."""

from tests.unit.collections.cron.sites import at
from tests.unit.collections.cron.tenants import Database


def test_deletion_is_noticed_although_the_sum_of_the_revisions_is_unchanged(site):
    client = site.start('a', site.schedule(), site.schedule('other', '@yearly'))
    for name in 'job', 'other':
        site.call(site.cron.runs.wait(site.call(site.cron.trigger(name))))
    site.simulation.run(2)
    before = sum(entry.revision for entry in site.cron.entries.values())
    client.pause()
    site.call(site.cron.forget('job'))
    for _ in range(2):
        site.call(site.cron.trigger('other'))
    assert site.cron.entries['other'].revision == before
    client.resume()
    site.simulation.run(2)
    site.visit(at(4, 9))
    assert ('job', at(4, 9), 1) in site.runs


def test_schedule_is_adopted_in_a_rebuilt_cluster_that_has_reached_the_same_revision(site):
    """The follower has last seen an owner, but the new entry with that revision has none."""
    database = Database(site.schedule(cron='@yearly'))
    owner = site.start('owner', database.load)
    database.rows = [site.schedule()]
    site.simulation.run(6)
    follower = site.start('follower', site.schedule())
    revision = site.cron.revision
    follower.pause()
    owner.crash()
    site.node.restart(with_disk=False)
    site.simulation.run(1)
    site.node.solo().result()
    site.cron = site.node.machine
    site.start('gone', site.schedule(), ttl=1).crash()
    site.simulation.run(2)
    assert site.cron.revision == revision
    follower.resume()
    site.simulation.run(20)
    site.visit(at(4, 9))
    assert site.runs == [('job', at(4, 9), 1)]
