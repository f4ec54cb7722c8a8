"""A client whose seeds belong to two clusters must use neither: both could grant one lock."""

import pytest

from consensual import NoLeader
from consensual.collections import Counter
from consensual.testing import Simulation


@pytest.fixture
def simulation():
    with Simulation(Counter, heartbeat=0.5, is_watched=False, is_traced=False) as simulation:
        yield simulation


def add(simulation):
    """Return the result of a command of a new client, which has all nodes as its seeds."""
    client = simulation.client()
    return client.call(client.object(Counter).add(1)).result()


def split_off(simulation, leader, node):
    assert leader.detach_nodes([node.url]).result() is None
    simulation.run(5)
    node.call(node.node.operations.solo()).result()


def test_client_with_seeds_of_two_running_clusters_uses_neither(simulation):
    first, _, last = simulation.start_cluster(3)
    split_off(simulation, first, last)
    with pytest.raises(NoLeader, match=r'different clusters.*list the nodes of only one'):
        add(simulation)
    assert (first.machine.value, last.machine.value) == (0, 0)


def test_clients_stay_with_the_cluster_of_which_all_seeds_are_voters(simulation):
    """One voter has run `solo`, although the others still have their majority."""
    *others, last = simulation.start_cluster(3)
    simulation.isolate(last)
    last.call(last.node.operations.solo()).result()
    simulation.heal()
    simulation.run(15)
    assert [add(simulation) for _ in range(6)] == [1, 2, 3, 4, 5, 6]
    assert (others[0].machine.value, last.machine.value) == (6, 0)


def test_seeds_that_are_down_or_in_no_cluster_do_not_count(simulation):
    first, detached, dead = simulation.start_cluster(3)
    assert first.detach_nodes([detached.url, dead.url]).result() is None
    dead.crash()
    simulation.run(5)
    assert [add(simulation) for _ in range(4)] == [1, 2, 3, 4]


def test_old_cluster_without_a_majority_does_not_keep_clients_from_the_recovered_one(simulation):
    survivor, returned, dead = simulation.start_cluster(3)
    dead.crash()
    survivor.call(survivor.node.operations.solo()).result()
    simulation.run(30)
    assert returned.status.leader is None
    assert [add(simulation) for _ in range(4)] == [1, 2, 3, 4]
