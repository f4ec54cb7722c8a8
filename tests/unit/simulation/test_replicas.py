"""Replicas join, fail, and are promoted and demoted, under all faults."""

import pytest

from consensual.testing import Simulation
from consensual.testing.soak.cluster import Store, draw_plan, run_plan


@pytest.mark.more
@pytest.mark.parametrize('seed', range(3))
def test_soak_with_replicas_breaks_no_invariant(seed: int) -> None:
    assert run_plan(draw_plan(seed, 8.0, has_replicas=True)).broken == []


def test_replicas_that_come_and_go_leave_no_configurations_in_memory() -> None:
    with Simulation(Store, snapshot_every=1) as simulation:
        (voter,) = simulation.start_cluster(1)
        replica = simulation.add('r', peers=[voter.name], voter=False)
        for _ in range(10):
            replica.restart(with_disk=False)
            replica.ensure_linearizable().result()
        voter.take_snapshot().result()
        assert voter.state is not None
        base = voter.state.log.base_index
        assert base > 5
        # The placeholder, and the first configuration of the cluster.
        assert [it.index for it in voter.state.configurations if it.index < base] == [0, 1]
