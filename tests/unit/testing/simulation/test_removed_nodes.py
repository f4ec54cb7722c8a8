"""The error of a failed test names the nodes that were removed, because their state is stale."""

from consensual.testing import Simulation, settle
from tests.support.adder import Adder


def find_notes(simulation: Simulation) -> list[str]:
    settle(simulation)
    error = AssertionError()
    simulation.explain(error)
    return [note.partition('.')[0] for note in error.__notes__ if 'removed' in note]


def test_note_names_a_node_only_while_it_is_removed() -> None:
    with Simulation(Adder, is_traced=False) as simulation:
        n1, _, n3 = simulation.start_cluster(3)
        assert find_notes(simulation) == []
        assert n1.detach_nodes(n3.url).result() is None
        assert find_notes(simulation) == ['removed from the cluster: n3']
        n3.operations.reset().result()
        assert n1.attach_nodes(n3.url).result() is None
        assert find_notes(simulation) == []
