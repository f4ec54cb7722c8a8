"""§5.1 and §5.2: terms and elections in a cluster.

`CoreCluster({'a': [1], 'b': [1]})` has the nodes a and b. Each log has one entry, of term 1.
"""

from tests.support.core import Core, follower_core
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import ELECTION_TIMEOUT, stored


def test_cluster_elects_one_leader():
    """The first node that times out wins, and the others follow it (§5.2)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    cluster.run(3 * ELECTION_TIMEOUT)
    assert sorted(cluster.roles().values()) == ['follower', 'follower', 'leader']
    assert len({core.state.leader for core in cluster.cores.values()}) == 1


def test_leader_keeps_its_leadership_while_its_heartbeats_arrive():
    """Heartbeats restart the election timeouts of the followers (§5.2)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    cluster.elect('b')
    cluster.run(20 * ELECTION_TIMEOUT)
    assert cluster.roles() == {'a': 'follower', 'b': 'leader', 'c': 'follower'}
    assert {core.state.current_term for core in cluster.cores.values()} == {2}


def test_unreachable_leader_is_replaced():
    """The other nodes elect a new leader in a later term (§5.2)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    cluster.elect('a')
    cluster.isolate('a')
    cluster.run(6 * ELECTION_TIMEOUT)
    leaders = [id_ for id_ in 'bc' if cluster[id_].role == 'leader']
    assert len(leaders) == 1
    assert cluster[leaders[0]].state.current_term > 2


def test_minority_cannot_elect_a_leader():
    """A candidate needs the votes of a majority (§5.2)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1], 'd': [1], 'e': [1]})
    cluster.isolate('ab')
    cluster.run(20 * ELECTION_TIMEOUT)
    assert 'leader' not in (cluster['a'].role, cluster['b'].role)


def test_old_leader_follows_the_new_one():
    """A leader steps down when it learns of a later term (§5.1)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    cluster.elect('a')
    cluster.isolate('a')
    cluster.elect('b')
    assert cluster['a'].role == 'leader'
    cluster.heal()
    cluster['b'].time_out()
    cluster.settle()
    assert cluster.roles() == {'a': 'follower', 'b': 'leader', 'c': 'follower'}
    assert cluster['a'].state.leader == 'b'


def test_split_vote_is_resolved_by_the_next_election():
    """Two candidates split the votes. Random timeouts make a second split unlikely (§5.2)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1], 'd': [1]})
    cluster.clock.now += 2 * ELECTION_TIMEOUT
    for id_ in 'ab':
        cluster[id_].become_candidate()
    # Each candidate reaches one voter, so both get two of four votes.
    cluster.isolate('ac')
    cluster.settle()
    assert [cluster[id_].role for id_ in 'ab'] == ['candidate'] * 2
    cluster.heal()
    cluster.run(10 * ELECTION_TIMEOUT)
    assert sorted(cluster.roles().values()) == ['follower'] * 3 + ['leader']


def test_election_timeouts_are_drawn_from_an_interval():
    """They are random, from the election timeout to twice that, so split votes are rare (§5.2)."""
    timeouts = set()
    core = follower_core([1])
    for _ in range(200):
        core.time_out()
        timeouts.add(core.deadline - core.clock.now)
    assert all(ELECTION_TIMEOUT <= timeout <= 2 * ELECTION_TIMEOUT for timeout in timeouts)
    assert min(timeouts) < 1.1 * ELECTION_TIMEOUT
    assert max(timeouts) > 1.9 * ELECTION_TIMEOUT


def test_timeouts_of_different_servers_differ():
    """Each server draws its own random timeout (§5.2)."""
    deadlines = {Core(id_, stored(id_)).deadline for id_ in 'abcde'}
    assert len(deadlines) == 5
