"""The simulator finds errors in the code of a node, also if all commands are equal.

`simulation/test_mutants` checks many more errors, with commands that all differ.
"""

import asyncio
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

import pytest

from consensual.raft.core import reads, replication
from consensual.raft.core.state import State
from consensual.raft.driver.entry_commands import EntryCommands
from consensual.raft.driver.processors import Outcome
from consensual.raft.errors import StorageCorrupted
from consensual.testing import Simulation, settle
from consensual.testing.simulation.disk import Disk
from tests.testing.adder import Adder

Patch = pytest.MonkeyPatch


@pytest.fixture(name='simulation')
def make_simulation() -> Iterator[Simulation]:
    simulation = Simulation(Adder, seed=3)
    simulation.start_cluster(3)
    yield simulation
    simulation.close()


def broken_invariants(simulation: Simulation) -> set[str]:
    return {broken.invariant for broken in simulation.broken}


def test_node_that_stops_applying_commands_is_found(
    simulation: Simulation, monkeypatch: Patch
) -> None:
    """The node reports all entries as applied, but its state stops changing after some."""
    original = EntryCommands.run
    reported = count(simulation['n3'].node.status.applied_index)

    def run(self: EntryCommands, *arguments: Any) -> Any:
        if asyncio.get_running_loop() is simulation['n3'].node.loop and next(reported) > 12:
            return self.add(Outcome(None))
        return original(self, *arguments)

    monkeypatch.setattr(EntryCommands, 'run', run)
    for _ in range(20):
        simulation['n1'].execute('add', 1).result()
    settle(simulation)
    assert 'no_acknowledged_command_is_lost' in broken_invariants(simulation)


def test_vote_lost_in_a_restart_is_found(simulation: Simulation, monkeypatch: Patch) -> None:
    """Figure 2: votedFor is persistent state."""
    original: Callable[..., None] = State.__init__

    def forget_vote(self: State, *arguments: Any, **named: Any) -> None:
        original(self, *arguments, **named)
        self.voted_for = None

    voter = next(node for node in simulation if node.disk.hard_state.voted_for)  # type: ignore[union-attr]
    voter.crash()
    monkeypatch.setattr(State, '__init__', forget_vote)
    voter.restart()
    simulation.run(0.1)
    assert 'recovered_is_what_was_stored' in broken_invariants(simulation)


def test_node_that_cannot_start_again_is_found(simulation: Simulation, monkeypatch: Patch) -> None:
    """The other two are a majority, so calls succeed without it."""

    def refuse(*_: object) -> None:
        raise StorageCorrupted('a record is damaged')

    monkeypatch.setattr(Disk, 'take', refuse)
    simulation['n3'].restart()
    settle(simulation)
    assert 'no_node_fails' in broken_invariants(simulation)


def test_stale_read_is_found(simulation: Simulation, monkeypatch: Patch) -> None:
    """Thesis §6.4: a leader must confirm by a majority that it still leads, before it reads."""
    for _ in range(3):
        simulation['n1'].execute('add', 1).result()
    # n1 takes every read as confirmed, and does not step down although it reaches no other node.
    monkeypatch.setattr(reads, 'quorum_value', lambda *_: 10**9)
    monkeypatch.setattr(replication, 'has_quorum', lambda *_: True)
    simulation.isolate('n1')
    simulation.run(3.0)
    simulation['n2'].execute('add', 1).result()
    assert simulation['n1'].query('total').result() == 3
    assert 'read_sees_what_was_acknowledged' in broken_invariants(simulation)


def test_different_results_are_found_even_if_json_cannot_represent_them() -> None:
    """The checker compares the parts of a result that JSON can represent, such as `value` here."""
    values = iter(range(100))

    def draw(_: Any) -> Any:
        return {'thing': object(), 'value': next(values), (1, 2): float('nan')}

    with Simulation(lambda: {'draw': draw}) as simulation:
        simulation.start_cluster(3)
        simulation['n1'].execute('draw').result()
        simulation.run(1.0)
        assert broken_invariants(simulation) == {'applied_is_the_same_everywhere'}
        simulation.broken.clear()  # otherwise, the end of the `with` block raises an error
