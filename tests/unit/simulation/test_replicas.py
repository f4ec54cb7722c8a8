"""Replicas join, fail, and are promoted and demoted, under all faults."""

from pathlib import Path

import pytest

from consensual.testing import Simulation
from tests.soak.__main__ import main
from tests.soak.cluster import Store, draw_plan, run_plan, with_moves
from tests.soak.moves import Move


@pytest.mark.more
@pytest.mark.parametrize('seed', range(3))
def test_soak_with_replicas_breaks_no_invariant(seed: int) -> None:
    assert run_plan(draw_plan(seed, 8.0, has_replicas=True)).broken == []


@pytest.mark.more
def test_soak_with_new_addresses_breaks_no_invariant(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    plan = with_moves(draw_plan(0, 8.0, has_replicas=True))
    assert any(isinstance(scheduled.fault, Move) for scheduled in plan.schedule)
    status = main(['--addresses', '--seeds=2', '--seconds=8', f'--traces={tmp_path}'])
    assert status == 0, capsys.readouterr().out


def test_move_restarts_a_node_under_its_new_path() -> None:
    with Simulation(Store) as simulation:
        _, follower, _ = simulation.start_cluster(3)
        Move(follower.name, path='/v1', unreached=0.0).inject(simulation)
        assert (follower.node.url.path, follower.lives) == ('/v1', 2)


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
