"""Correct nodes break no invariant. For wrong ones see `test_mutants`."""

from collections.abc import Iterator

import pytest

from consensual.testing.invariants.liveness import settle
from tests.unit.simulation.ledger import ACTIONS, THREE, Ledgers


@pytest.fixture(name='simulation')
def make_simulation() -> Iterator[Ledgers]:
    simulation = Ledgers(seed=7)
    simulation.start_cluster(THREE)
    yield simulation
    simulation.close()


def test_correct_cluster_breaks_no_invariant(simulation: Ledgers) -> None:
    calls = [simulation.submit(name, action) for name in THREE for action in ACTIONS]
    settle(simulation)
    assert all(call.is_done for call in calls)
    assert all(node.machine.entries == simulation['n1'].machine.entries for node in simulation)
    assert sorted(simulation['n1'].machine.entries) == [*range(1, 10)]
    simulation.check()


def test_solo_while_a_reply_is_on_its_way_breaks_no_invariant(simulation: Ledgers) -> None:
    """A node replies that it is empty, and then becomes the only member of another cluster.

    So the leader attaches it, although its log is not empty any more. It never joins.
    """
    leader = simulation.leader
    assert leader is not None
    node = next(node for node in simulation if node is not leader)
    assert node.detach().result() is None
    node.operations.reset().result()
    leader.attach_nodes(node.name)
    simulation.run(0.004)  # the node has replied, and the leader has not received the reply yet
    node.solo()
    node.detach()
    simulation.run(1.0)
    assert [member.host for member in leader.status.learners] == [node.name]
    simulation.check()


def test_start_after_a_failed_write_breaks_no_invariant(simulation: Ledgers) -> None:
    """The node has applied a command that its disk lacks, so it applies all commands again."""
    node = simulation.leader
    assert node is not None
    simulation.submit(node.name, 'put').result()
    node.disk.write_time = 0.2
    node.disk.fail_next_write(is_written=False)
    simulation.submit(node.name, 'put').result()
    simulation.run_until(lambda: node.status.failure is not None)
    node.start().result()
    simulation.submit(node.name, 'put').result()
    assert node.machine.entries == [1, 2, 3]
    simulation.check()
