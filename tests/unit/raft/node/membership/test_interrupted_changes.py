"""Membership changes that a partition, a crash or `stop` interrupts (§6, thesis §4.2.2)."""

from collections.abc import Iterator

import pytest

from consensual.raft.core.configuration import Configuration
from consensual.testing.invariants.liveness import settle, state_of
from tests.unit.simulation.ledger import THREE, Ledgers

pytestmark = pytest.mark.simulated


@pytest.fixture(name='simulation')
def make_simulation() -> Iterator[Ledgers]:
    simulation = Ledgers()
    yield simulation
    simulation.close()


def test_node_removed_by_an_uncommitted_configuration_can_still_be_elected(
    simulation: Ledgers,
) -> None:
    """The cluster may need it as the leader until C_new is committed (thesis §4.2.2).

    The leader n1 detaches itself and n2, and crashes. The log of n2 ends with C_new, that of n3
    with C_old,new. n3 cannot win, because the log of n2 is longer. So n2 must become a candidate,
    although the only voter in its latest configuration is n3.
    """
    simulation.start_cluster(THREE)
    simulation['n1'].detach_nodes('n1', 'n2')
    assert simulation.run_until(lambda: configuration(simulation, 'n3').is_joint, limit=1.0)
    simulation.network.cut([('n1', 'n3')])
    assert simulation.run_until(
        lambda: len(configuration(simulation, 'n2').all_voters) == 1, limit=1.0
    )
    simulation['n1'].crash()
    assert configuration(simulation, 'n3').is_joint
    simulation.heal()
    assert simulation.run_until(lambda: simulation.leader_of(['n2']) is not None, limit=10.0)
    assert simulation.run_until(lambda: simulation.leader_of(['n3']) is not None, limit=10.0)
    settle(simulation)
    simulation.check()
    assert simulation.leader_of(['n3']) == 'n3'


@pytest.mark.more
@pytest.mark.parametrize('is_idle', [pytest.param(False, marks=pytest.mark.more), True])
def test_new_node_resets_itself_if_its_attachment_was_overwritten(
    simulation: Ledgers, is_idle: bool
) -> None:
    """A leader that is cut off attaches a node, and the others overwrite that entry.

    The new node has a later configuration than all others, so no member informs it that it was
    removed. If it stayed attached, it could not be attached again without a reset, and could not
    detach for the reset without a leader.

    is_idle: the logs of the members stay shorter than that of the new node. So no committed entry
        has the index of the lost configuration.
    """
    simulation.start_cluster(THREE)
    simulation.add('n4')
    for _ in range(3 if is_idle else 0):
        simulation.finish(simulation.submit('n1'))
    simulation.partition(['n1', 'n4'], ['n2', 'n3'])
    for _ in range(9 if is_idle else 0):
        simulation.submit('n1')
    simulation['n1'].attach_nodes('n4')
    simulation.run(8.0 if is_idle else 3.0)
    assert simulation['n4'].status.cluster_id is not None
    if not is_idle:
        simulation.finish(simulation.submit('n2'))
    settle(simulation)
    simulation.check()
    assert simulation.finish(simulation['n2'].attach_nodes('n4')) is None


def test_stop_during_a_change_leaves_no_unretrieved_exception(simulation: Ledgers) -> None:
    """If a future with an exception is never awaited, asyncio logs an error."""
    simulation.start_cluster(['a', 'b', 'c'])
    simulation.isolate('c')
    simulation['b'].detach_nodes('c')
    simulation.run(0.001)
    simulation.finish(simulation['b'].stop())
    simulation.run(40.0)  # longer than the 30 s that a membership change may take
    simulation.check()


@pytest.mark.parametrize('ending', ['detach', 'stop'])
def test_solo_ends_if_the_node_detaches_or_stops_before_its_write_is_durable(
    simulation: Ledgers, ending: str
) -> None:
    """`solo` waits until its no-op is applied, which never happens once the node is detached."""
    node = simulation.add('a')
    node.disk.write_time = 1.0
    simulation.run(2.0)
    solo = simulation.solo('a')
    simulation.run(0.01)
    simulation.finish(node.detach() if ending == 'detach' else node.stop())
    simulation.run(5.0)
    assert solo.is_done
    simulation.check()


def configuration(simulation: Ledgers, name: str) -> Configuration:
    return state_of(simulation[name]).configuration
