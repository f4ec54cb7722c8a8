"""Clusters with slow links: followers catch up in about the time that the link needs.

The bandwidth of a link applies to the messages as JSON, which has about the size of the data here.
"""

from collections.abc import Iterator

import pytest

from consensual.raft import MessageKind
from consensual.testing.simulation.network import Exchange, Link, LinkConditions
from consensual.testing.simulation.node import SimulatedNode
from consensual.testing.simulation.simulation import Simulation
from tests.support.ledger import Ledger

MBIT = 125_000
"""Bytes per second."""

SLOW = LinkConditions(bandwidth=5 * MBIT)


@pytest.fixture(name='simulation')
def make_simulation() -> Iterator[Simulation[Ledger]]:
    with Simulation(Ledger, seed=7, is_traced=False, is_watched=False) as simulation:
        simulation.start_cluster(3)
        simulation.run(2.0)
        yield simulation


def leader_of(simulation: Simulation[Ledger]) -> SimulatedNode[Ledger]:
    leader = simulation.leader
    assert leader is not None
    return leader


def follower_of(simulation: Simulation[Ledger]) -> SimulatedNode[Ledger]:
    return next(node for node in simulation if node is not simulation.leader)


def add_texts(simulation: Simulation[Ledger], count: int, size: int) -> None:
    """Let the leader commit commands of that size in bytes."""
    leader = leader_of(simulation)
    calls = [leader.execute('add', 'x' * size, timeout=60.0) for _ in range(count)]
    for call in calls:
        call.result()


def slow_down(simulation: Simulation[Ledger], name: str, conditions: LinkConditions = SLOW) -> None:
    """Make all links from and to a node slow."""
    for other in simulation.names:
        if other != name:
            simulation.network.disturb(conditions, name, other)
            simulation.network.disturb(conditions, other, name)


def seconds_until_equal(simulation: Simulation[Ledger], node: SimulatedNode[Ledger]) -> float:
    """Wait until a node has applied what the leader has, and return how long that took."""
    begun = simulation.now
    leader = leader_of(simulation)
    assert simulation.run_until(
        lambda: node.status.applied_index == leader.status.applied_index, limit=300.0
    )
    return simulation.now - begun


@pytest.mark.parametrize(('count', 'size'), [(1000, 1000), (8, 125_000), (1, 1_000_000)])
@pytest.mark.more
def test_follower_behind_a_slow_link_catches_up(
    simulation: Simulation[Ledger], count: int, size: int
) -> None:
    """One megabyte needs 1.6 s. Nothing is sent twice."""
    follower, term = follower_of(simulation), leader_of(simulation).status.term
    links = simulation.isolate(follower.name)
    add_texts(simulation, count, size)
    slow_down(simulation, follower.name)
    simulation.run(2.0)
    before = simulation.network.carried_bytes
    simulation.network.mend(links)
    assert seconds_until_equal(simulation, follower) < 1.25 * count * size / SLOW.bandwidth + 0.5
    assert simulation.network.carried_bytes - before < 1.25 * count * size + 50_000
    assert leader_of(simulation).status.term == term


def test_large_command_over_a_slow_uplink_does_not_depose_the_leader(
    simulation: Simulation[Ledger],
) -> None:
    """Two followers share 10 Mbit/s, so one megabyte needs 1.6 s for each."""
    leader = leader_of(simulation)
    term = leader.status.term
    slow_down(simulation, leader.name)
    before = simulation.network.carried_bytes
    begun = simulation.now
    assert leader.execute('add', 'x' * 1_000_000, timeout=60.0).result() == 1
    assert simulation.now - begun < 2.5
    simulation.run(5.0)
    assert (leader.status.role, leader.status.term) == ('leader', term)
    assert simulation.network.carried_bytes - before < 2_500_000


def test_large_command_from_a_follower_behind_a_slow_link_is_sent_once(
    simulation: Simulation[Ledger],
) -> None:
    """The follower sends it to the leader, which sends it back."""
    follower = follower_of(simulation)
    slow_down(simulation, follower.name)
    before, last_index = simulation.network.carried_bytes, follower.status.last_index
    assert follower.execute('add', 'x' * 1_000_000, timeout=60.0).result() == 1
    assert simulation.network.carried_bytes - before < 3_500_000
    assert follower.status.last_index == last_index + 2  # with the entry that opens a session


@pytest.mark.parametrize('mbit', [5, 1])
def test_new_node_behind_a_slow_link_gets_the_snapshot(mbit: int) -> None:
    """The snapshot has half a megabyte, which is a third more in the JSON of the simulation."""
    size, slow = 680_000, LinkConditions(bandwidth=mbit * MBIT)
    with Simulation(
        Ledger, seed=7, snapshot_every=5, is_traced=False, is_watched=False
    ) as simulation:
        simulation.start_cluster(3)
        add_texts(simulation, 50, 10_000)
        leader = leader_of(simulation)
        leader.take_snapshot().result()
        node = simulation.add('n4')
        slow_down(simulation, 'n4', slow)
        before, begun = simulation.network.carried_bytes, simulation.now
        assert leader.attach_nodes('n4', timeout=60.0).result() is None
        assert simulation.now - begun < 1.25 * size / slow.bandwidth + 1.0
        assert simulation.network.carried_bytes - before < 1.25 * size + 50_000
        assert seconds_until_equal(simulation, node) < 1.0
        assert node.disk.contents.snapshot is not None


@pytest.mark.more
def test_stall_does_not_fill_a_reliable_link_with_retransmissions() -> None:
    """A follower writes 30 KB/s over a link of 60 KB/s, which stalls once."""
    proposed = []

    def count(link: Link, exchange: Exchange, _deliver: object) -> bool:
        if exchange.kind is MessageKind.PROPOSE and link[0] == exchange.source:
            proposed.append(exchange.text.count(b'x' * 3000))
        return False

    with Simulation(Ledger, seed=7, is_traced=False, is_watched=False) as simulation:
        simulation.world.limits = {'has_reliable_links': True}
        simulation.start_cluster(3)
        follower = follower_of(simulation)
        link = follower.name, leader_of(simulation).name
        simulation.network.intercept = count
        calls = []
        for number in range(100):
            bandwidth = 1300 if 20 <= number < 30 else 60_000
            simulation.network.disturb(LinkConditions(bandwidth=bandwidth), *link)
            calls.append(follower.execute('add', 'x' * 3000))
            simulation.run(0.1)
        assert all(call.is_done for call in calls[:-5])
        assert [call.result() for call in calls] == [*range(1, 101)]
        assert sum(proposed) == 100
