"""The simulator finds errors in snapshots (§7).

Each scenario runs on nodes with an error in the core, which must be found, and on correct nodes, on
which no invariant may be violated. `broken_snapshots` has test cases for the single invariants.
"""

from collections.abc import Callable
from contextlib import closing
from itertools import count
from typing import Any

import pytest
from msgspec.structs import replace

from consensual.raft import Context
from consensual.raft.core import snapshots
from consensual.raft.core.effects import Snapshot
from consensual.raft.core.events import SnapshotTaken
from consensual.raft.core.log import Log
from consensual.raft.core.state import State
from consensual.testing import ScheduledFault, Simulation, schedule_faults, settle
from consensual.testing.faults import TakeSnapshot
from tests.support.adder import Adder, Tally

Patch = pytest.MonkeyPatch
SNAPSHOT_EVERY = 10
"""Entries between two snapshots."""


class ForgetsNames(Tally):
    """Wrong state machine: `restore` forgets a field."""

    def __init__(self) -> None:
        super().__init__()
        self.names: list[str] = []

    def reset(self) -> None:
        super().reset()
        self.names = []

    def snapshot(self) -> Any:
        return {'total': self.total, 'names': [*self.names]}

    def restore(self, value: Any) -> None:
        self.total = value['total']

    def add(self, amount: int) -> int:
        self.names.append('n')
        return super().add(amount) + len(self.names)


class SnapshotsWithoutNames(ForgetsNames):
    """Wrong state machine: the field is missing in the snapshot, too."""

    def snapshot(self) -> Any:
        return {'total': self.total}


def add(simulation: Simulation, count: int) -> None:
    for _ in range(count):
        assert simulation.leader is not None
        simulation.leader.execute('add', 1).result()


# Scenarios.


def many_commands(simulation: Simulation) -> None:
    add(simulation, 3 * SNAPSHOT_EVERY)
    simulation.run(1.0)


def node_misses_compacted_entries(simulation: Simulation) -> None:
    """n3 is down while the leader compacts its log, so n3 needs a snapshot."""
    simulation['n3'].crash()
    simulation.run(2.0)
    many_commands(simulation)
    assert simulation.leader is not None
    last_index = simulation['n3'].disk.contents.last_index
    assert simulation.leader.disk.contents.first_index > last_index + 1
    simulation['n3'].restart()
    simulation.run(3.0)
    add(simulation, 1)
    simulation.run(1.0)


def node_returns_under_another_leader(simulation: Simulation) -> None:
    """The log of n3 ends between the leader's snapshot and the end of the leader's log."""
    add(simulation, SNAPSHOT_EVERY + 4)
    for node in simulation:
        if node.name != 'n3':
            node.take_snapshot().result()
    simulation['n3'].crash()
    add(simulation, 2)
    assert simulation.leader is not None
    (other,) = (name for name in ('n1', 'n2') if name != simulation.leader.name)
    simulation.leader.transfer_leadership(other).result()
    simulation['n3'].restart()
    simulation.run(3.0)


# Errors in the core.


def snapshot_index_is_too_low(patch: Patch) -> None:
    original = snapshots.compact

    def take(state: State, event: SnapshotTaken) -> None:
        original(state, replace(event, index=event.index - 1))

    patch.setattr(snapshots, 'compact', take)


def first_snapshot_comes_back(patch: Patch) -> None:
    original, first = State.compact, dict[str, Snapshot]()

    def compact(state: State, snapshot: Snapshot, base_index: int) -> None:
        original(state, snapshot, base_index)
        if snapshot.index > 2 * SNAPSHOT_EVERY:
            state.snapshot = first.setdefault(state.incarnation, snapshot)
        else:
            first.setdefault(state.incarnation, snapshot)

    patch.setattr(State, 'compact', compact)


def log_is_compacted_beyond_the_snapshot(patch: Patch) -> None:
    original = State.compact

    def compact(state: State, snapshot: Snapshot, _: int) -> None:
        original(state, replace(snapshot, index=snapshot.index - 1), snapshot.index)

    patch.setattr(State, 'compact', compact)


def matching_log_is_discarded(patch: Patch) -> None:
    """The leader sends a snapshot where entries are enough. The node discards a matching log."""
    patch.setattr(Log, 'last_index_of_term_at_most', lambda *_: 0)
    patch.setattr(snapshots, 'install', State.install)


CASES = [
    (snapshot_index_is_too_low, many_commands, 'snapshot_is_of_what_was_applied'),
    (first_snapshot_comes_back, many_commands, 'snapshots_never_go_back'),
    (log_is_compacted_beyond_the_snapshot, many_commands, 'entries_are_dropped_for_a_snapshot'),
    (matching_log_is_discarded, node_returns_under_another_leader, 'matching_tail_is_kept'),
]


def violations(make: Callable[[], Any], scenario: Callable[[Simulation], None]) -> dict[str, str]:
    """Run a scenario; return the invariants that were violated, each with its first message.

    After a violation, the scenario may fail: a broken cluster need not complete it.
    """
    with closing(Simulation(make, snapshot_every=SNAPSHOT_EVERY, is_traced=False)) as simulation:
        simulation.start_cluster(3)
        try:
            scenario(simulation)
        except Exception:
            if not simulation.broken:
                raise
        return {broken.invariant: broken.text for broken in reversed(simulation.broken)}


@pytest.mark.parametrize(
    ('break_core', 'scenario', 'invariant'), CASES, ids=[invariant for *_, invariant in CASES]
)
def test_error_in_snapshots_is_found(
    break_core: Callable[[Patch], None],
    scenario: Callable[[Simulation], None],
    invariant: str,
    monkeypatch: Patch,
) -> None:
    break_core(monkeypatch)
    assert invariant in violations(Tally, scenario)


@pytest.mark.parametrize(
    'scenario', [node_misses_compacted_entries, node_returns_under_another_leader]
)
def test_correct_nodes_violate_no_invariant(scenario: Callable[[Simulation], None]) -> None:
    assert violations(Tally, scenario) == {}


def test_restore_that_forgets_a_field_is_reported_with_the_field() -> None:
    """The errors that follow from it are not reported: the commands are deterministic."""
    assert violations(ForgetsNames, node_misses_compacted_entries) == {
        'restored_is_what_was_taken': 'n3: after restore(snapshot()), the state differs from the '
        """one before: at ['names'][0], "n" before, nothing after"""
    }


def test_field_that_is_missing_in_the_snapshot_is_a_possible_cause_of_another_result() -> None:
    found = violations(SnapshotsWithoutNames, node_misses_compacted_entries)
    assert found.keys() == {'applied_is_the_same_everywhere'}
    text = found['applied_is_the_same_everywhere']
    assert text.startswith('n3 is not deterministic: add(1) at index ')
    assert text.endswith(
        '. Before that, n3 was restored from a snapshot: does snapshot() return the whole state?'
    )


def test_nodes_take_snapshots_at_the_given_interval() -> None:
    with Simulation(Tally, snapshot_every=SNAPSHOT_EVERY) as simulation:
        simulation.start_cluster(3)
        many_commands(simulation)
        for node in simulation:
            contents = node.disk.contents
            assert contents.snapshot is not None
            assert contents.snapshot.index == node.status.snapshot_index > SNAPSHOT_EVERY
            assert 1 < contents.first_index <= contents.snapshot.index
            assert contents.first_index + len(contents.entries) - 1 == contents.last_index
        settle(simulation)


def test_scheduled_fault_takes_a_snapshot() -> None:
    with Simulation(Tally) as simulation:
        simulation.start_cluster(3)
        add(simulation, 3)
        schedule_faults(simulation, [ScheduledFault(at=0.0, fault=TakeSnapshot('n2'))])
        simulation.run(1.0)
        taken = [node.status.snapshot_index for node in simulation]
        assert taken[1] > 0
        assert (taken[0], taken[2]) == (0, 0)


def test_state_machine_without_snapshots_keeps_its_log() -> None:
    with Simulation(Adder, snapshot_every=SNAPSHOT_EVERY) as simulation:
        simulation.start_cluster(3)
        schedule_faults(simulation, [ScheduledFault(at=0.0, fault=TakeSnapshot('n2'))])
        many_commands(simulation)
        assert [node.status.snapshot_index for node in simulation] == [0, 0, 0]
        assert simulation['n1'].disk.contents.first_index == 1


class Payments:
    """Makes each payment once, but its snapshots do not have the ids of earlier ones."""

    def __init__(self) -> None:
        self.reset()
        self.processors = {'pay': self.pay}

    def reset(self) -> None:
        self.total = 0
        self.seen: dict[str, float] = {}

    def pay(self, parameters: Any, *, context: Context) -> int:
        if parameters['id'] not in self.seen:
            self.total += parameters['amount']
            self.seen[parameters['id']] = context.time
        return self.total

    def snapshot(self) -> Any:
        return {'total': self.total}

    def restore(self, value: Any) -> None:
        self.total, self.seen = value['total'], {}


class CarefulPayments(Payments):
    def snapshot(self) -> Any:
        return {'total': self.total, 'seen': dict(self.seen)}

    def restore(self, value: Any) -> None:
        self.total, self.seen = value['total'], value['seen']


class CountedPayments(CarefulPayments):
    """Returns another result each time, which a single node cannot notice."""

    calls = count()

    def pay(self, parameters: Any, *, context: Context) -> int:
        return super().pay(parameters, context=context) + next(self.calls)


@pytest.mark.parametrize('make_machine', [Payments, CarefulPayments, CountedPayments])
def test_settle_finds_state_that_snapshots_do_not_contain(make_machine: type[Payments]) -> None:
    """The test itself sends no command twice, and no node is restored."""
    with closing(Simulation(make_machine)) as simulation:
        simulation.start_cluster(1)[0].execute('pay', {'id': 'rent', 'amount': 70}).result()
        settle(simulation)
        texts = [broken.text for broken in simulation.broken]
    expected = (
        'after restore(snapshot()), pay({"id":"rent","amount":70}) returned 140, but 70 without a '
        'restore: does snapshot() return the whole state?'
    )
    assert texts == ([expected] if make_machine is Payments else [])
