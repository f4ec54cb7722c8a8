"""After `settle`, a cluster whose majority has its data has a leader, whose state tests read."""

from consensual.testing import Simulation, settle
from tests.support.adder import Adder


def test_settle_waits_for_voters_that_do_not_know_their_configuration_is_committed() -> None:
    with Simulation(Adder, election_timeout=1.5, is_traced=False) as simulation:
        n1, n2, n3 = simulation.start_cluster(3)
        n3.crash()  # its log still ends with the joint configuration
        n1.restart(with_disk=False)  # the only voter of the old configuration
        simulation.run(0.1)
        n2.crash()
        settle(simulation)
        assert simulation.leader is not None
        assert simulation.remarks == []
