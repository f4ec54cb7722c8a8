"""Simulated nodes form a cluster by themselves from a list of peers (docs/design.md §4, founding).

So faults can hit them before the cluster exists. For more histories of the founding see
tests/unit/raft/core/membership/bootstrap_histories.py.
"""

import itertools
from random import Random

import pytest

from consensual.testing import ClientRequest, Clients, draw_schedule, schedule_faults, settle
from consensual.testing.invariants.liveness import check_recovery
from consensual.testing.simulation.simulation import Simulation
from tests.support.marks import seeds
from tests.unit.simulation.ledger import EchoingLedger


def voters(simulation: Simulation) -> list[set[str]]:
    """Return the names of the voters, as each node knows them."""
    return [{url.authority for url in node.status.voters} for node in simulation]


def test_peers_form_a_cluster_without_a_call() -> None:
    with Simulation(EchoingLedger) as simulation:
        nodes = simulation.start_peers(3)
        assert all(node.status.cluster_id is None for node in nodes)
        assert nodes[2].execute('put', 1).result() == 1
        assert voters(simulation) == [{'n1', 'n2', 'n3'}] * 3


def test_restart_uses_a_corrected_list() -> None:
    with Simulation(EchoingLedger) as simulation:
        wrong = simulation.add('n1', peers=['n1', 'typo'])
        simulation.add('n2', peers=['n1', 'n2'])
        simulation.run(10)
        assert voters(simulation) == [set(), set()]
        wrong.peers = ['n1', 'n2']
        wrong.restart()
        simulation.run(10)
        assert voters(simulation) == [{'n1', 'n2'}] * 2


def test_settle_reports_peers_that_do_not_form_a_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr('consensual.raft.core.bootstrap.bootstrap_cluster', lambda _: None)
    monkeypatch.setattr('consensual.testing.invariants.liveness.REST_TIMEOUT', 5.0)
    simulation = Simulation(EchoingLedger, is_traced=False)
    simulation.start_peers(3)
    settle(simulation)
    simulation.close()
    assert [broken.invariant for broken in simulation.broken] == ['peers_form_a_cluster']


@pytest.mark.parametrize('seed', seeds(quick=2, more=30, total=250))
@pytest.mark.more
def test_one_cluster_forms_despite_faults(seed: int) -> None:
    """The faults begin together with the nodes. With no seed here, all disks are lost at once."""
    with Simulation(EchoingLedger, seed=seed, snapshot_every=5) as simulation:
        simulation.start_peers(3)
        numbers = itertools.count()
        clients = Clients(simulation, lambda _: ClientRequest('put', next(numbers)))
        schedule_faults(simulation, draw_schedule(Random(seed), simulation.names, seconds=2))
        simulation.run(2)
        clients.stop()
        check_recovery(simulation)
        clusters = simulation.world.checker.world_history.clusters.values()
        assert sum(bool(cluster.acknowledged) for cluster in clusters) <= 1
