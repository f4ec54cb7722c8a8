"""`settle` waits until clusters have recovered from all faults, and reports those that do not."""

from collections.abc import Iterator
from contextlib import closing
from math import inf
from typing import Any

import pytest
from msgspec.structs import replace

from consensual.raft import Node
from consensual.raft.errors import NoLeader
from consensual.testing.invariants import liveness
from consensual.testing.invariants.liveness import settle, state_of
from consensual.testing.simulation.network import LinkConditions
from consensual.testing.simulation.simulation import Simulation
from tests.support.ledger import Ledger
from tests.unit.simulation.ledger import THREE, Ledgers, broken_invariants

Patch = pytest.MonkeyPatch


@pytest.fixture(name='simulation')
def make_simulation(monkeypatch: Patch) -> Iterator[Ledgers]:
    # Shorter than usual, because several tests wait until these times are over.
    monkeypatch.setattr(liveness, 'CALL_TIMEOUT', 10.0)
    monkeypatch.setattr(liveness, 'REST_TIMEOUT', 5.0)
    simulation = Ledgers(seed=11)
    simulation.start_cluster(THREE)
    yield simulation
    simulation.close()


def cluster_id_of(simulation: Ledgers, name: str) -> str:
    return simulation[name].status.cluster_id or ''


def do_nothing(_: Any, **__: Any) -> None:
    """Replace a function of the core, so that its rule has no effect."""


# clusters that recover


def test_settled_cluster_has_one_leader_and_equal_logs(simulation: Ledgers) -> None:
    simulation.network.disturb(LinkConditions(drop=0.5, delay=1.0))
    simulation.partition(['n1'], ['n2', 'n3'], is_refusing=True)
    simulation['n1'].crash()
    simulation['n2'].stop()
    simulation['n3'].pause()
    settle(simulation)
    assert [node.status.role for node in simulation].count('leader') == 1
    assert len({str(node.disk.contents.entries) for node in simulation}) == 1
    assert [node.lives for node in simulation] == [2, 1, 1]  # only n1 got a new process
    simulation.check()


def test_node_whose_disk_failed_is_restarted(simulation: Ledgers) -> None:
    simulation['n1'].fill_disk()
    simulation.submit('n1')
    simulation.run(1.0)
    settle(simulation)
    assert (simulation['n1'].lives, simulation['n1'].disk.has_failed) == (2, False)
    simulation.check()


def test_settle_waits_for_unfinished_calls(simulation: Ledgers) -> None:
    simulation.partition(['n1'], ['n2'], ['n3'])
    calls = [simulation.submit('n1', timeout=20.0), simulation['n2'].detach_nodes('n3')]
    simulation.run(1.0)
    assert not any(call.is_done for call in calls)
    settle(simulation)
    assert all(call.is_done for call in calls)
    simulation.check()


def test_cluster_without_a_majority_need_not_recover(simulation: Ledgers) -> None:
    """Two of three nodes have lost their disks, so the cluster must not elect a leader.

    If the test then fails, its error says so.
    """
    for name in 'n2', 'n3':
        simulation[name].restart(with_disk=False)
    settle(simulation)
    assert simulation.leader is None
    simulation.check()
    error = AssertionError('there is no leader')
    simulation.explain(error)
    assert error.__notes__[0].endswith('of n1, n2, n3, these have lost their data: n2, n3')


def test_both_clusters_recover_after_a_node_has_left_by_solo(simulation: Ledgers) -> None:
    """`solo` lets n3 leave the cluster and start another one."""
    simulation.finish(simulation.submit('n3'))
    simulation.isolate('n3')
    assert simulation.finish(simulation.solo('n3')) is None
    settle(simulation)
    assert cluster_id_of(simulation, 'n1') != cluster_id_of(simulation, 'n3')
    assert simulation.leader_of(['n3']) == 'n3'
    assert simulation.leader_of(['n1', 'n2']) is not None
    simulation.check()


# clusters that do not recover


def test_call_that_does_not_end_is_reported(simulation: Ledgers) -> None:
    async def wait() -> None:
        await simulation['n1'].life.process.create_future()

    simulation['n1'].spawn('wait for ever', wait())
    settle(simulation)
    assert broken_invariants(simulation) == {'every_call_ends'}
    assert 'n1: wait for ever' in simulation.broken[0].text
    assert 'node.spawn' in simulation.broken[0].text


def test_majority_without_a_leader_is_reported(simulation: Ledgers, monkeypatch: Patch) -> None:
    monkeypatch.setattr('consensual.raft.core.election.start_election', do_nothing)
    simulation['n1'].crash()
    settle(simulation)
    assert broken_invariants(simulation) == {'a_majority_makes_progress'}


@pytest.mark.more
def test_member_that_does_not_catch_up_is_reported(simulation: Ledgers) -> None:
    """Messages to it are lost for ever."""
    simulation.finish(simulation.submit('n1'))
    simulation['n3'].crash()
    simulation.finish(simulation.submit('n1'))
    heal = simulation.network.heal

    def heal_others() -> None:
        heal()
        simulation.network.cut([('n1', 'n3'), ('n2', 'n3')])

    simulation.network.heal = heal_others  # type: ignore[method-assign]
    settle(simulation)
    assert broken_invariants(simulation) == {'a_majority_makes_progress'}
    assert 'the log of' in simulation.broken[0].text


@pytest.mark.parametrize(
    ('is_cut_off', 'broken'), [(False, set()), (True, {'a_majority_makes_progress'})]
)
@pytest.mark.more
def test_with_tiny_limits_a_member_has_time_as_long_as_it_catches_up(
    monkeypatch: Patch, is_cut_off: bool, broken: set[str]
) -> None:
    """Each of its 30 entries needs a write of 0.3 s, which is longer than the timeout."""
    monkeypatch.setattr(liveness, 'REST_TIMEOUT', 2.0)
    with closing(Ledgers(seed=11)) as simulation:
        simulation.world.limits = {'message_limit': 1, 'in_flight_limit': 1}
        simulation.start_cluster(THREE)
        simulation['n3'].disk.write_time = 0.3
        for _ in range(30):
            simulation.finish(simulation.submit('n1'))
        if is_cut_off:
            simulation.network.cut([('n1', 'n3'), ('n2', 'n3')])
            monkeypatch.setattr(simulation.network, 'heal', lambda: None)
        settle(simulation)
        assert broken_invariants(simulation) == broken


def test_member_that_refuses_reads_is_reported(simulation: Ledgers, monkeypatch: Patch) -> None:
    async def refuse(_: Any, **__: Any) -> None:
        raise NoLeader('on purpose')

    monkeypatch.setattr(Node, 'ensure_linearizable', refuse)
    settle(simulation)
    assert broken_invariants(simulation) == {'a_majority_makes_progress'}
    assert 'on purpose' in simulation.broken[0].text


def test_removed_node_that_does_not_detach_is_reported(
    simulation: Ledgers, monkeypatch: Patch
) -> None:
    monkeypatch.setattr('consensual.raft.core.departure.detach', do_nothing)
    simulation.finish(simulation['n1'].detach_nodes('n3'))
    settle(simulation)
    assert broken_invariants(simulation) == {'removed_node_is_informed'}
    assert 'n3' in simulation.broken[0].text


def test_acknowledged_command_that_a_member_lacks_is_reported(simulation: Ledgers) -> None:
    """The test changes the record of an acknowledged command, so that no log contains it."""
    simulation.finish(simulation.submit('n1'))
    simulation.run(1.0)
    history = simulation.world.checker.world_history.clusters[cluster_id_of(simulation, 'n1')]
    index = history.acknowledged_index
    history.applied[index] = replace(history.applied[index], term=0)
    settle(simulation)
    assert broken_invariants(simulation) == {'no_acknowledged_command_is_lost'}
    assert len(simulation.broken) == len(THREE)


@pytest.mark.more
def test_command_submitted_during_settle_is_not_reported_as_lost() -> None:
    """A command acknowledged during the last checks need not be on every member yet.

    The test submits a command in each of the last 40 ms of `settle`.
    """
    seconds = _seconds_to_settle(inf)
    for number in range(40):
        _seconds_to_settle(seconds - number / 1000)


def _seconds_to_settle(submit_after: float) -> float:
    """Return how long `settle` takes, and check that it reports nothing.

    submit_after: when to submit a command, in seconds from the call of `settle`; inf for never.
    """
    with closing(Ledgers(seed=11)) as simulation:
        simulation.start_cluster(THREE)
        begun = simulation.now
        if submit_after < inf:
            simulation.timeline.call_later(submit_after, simulation.submit, 'n1')
        settle(simulation)
        simulation.check()
        return simulation.now - begun


def test_settle_needs_the_invariant_checks() -> None:
    with Simulation(Ledger, is_watched=False) as simulation:
        simulation.start_cluster(1)
        with pytest.raises(ValueError, match='is_watched'):
            settle(simulation)


def test_state_of_a_crashed_node_is_unknown(simulation: Ledgers) -> None:
    simulation['n1'].crash()
    with pytest.raises(RuntimeError, match='is not watched'):
        state_of(simulation['n1'])


# long election timeouts


@pytest.mark.more
@pytest.mark.parametrize('options', [{'heartbeat': 30}, {'heartbeat': 20, 'election_timeout': 200}])
def test_limits_grow_with_the_election_timeout(options: dict[str, Any]) -> None:
    with Simulation(Ledger, timeout=1000, **options) as simulation:
        leader, follower, _ = simulation.start_cluster(3)
        leader.crash()
        read = follower.ensure_linearizable(timeout=1000)
        settle(simulation)
        read.result()


@pytest.mark.more
def test_peers_get_time_for_their_election_with_a_long_heartbeat() -> None:
    with Simulation(Ledger, heartbeat=600) as simulation:
        simulation.start_peers(3)
        settle(simulation)


@pytest.mark.more
def test_peers_that_cannot_form_a_cluster_get_no_longer_limit() -> None:
    with Simulation(Ledger, heartbeat=30) as simulation:
        simulation.add('n1', peers=['n1', 'n2'])
        settle(simulation)
        assert simulation.now < 100
