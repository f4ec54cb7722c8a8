"""The simulator finds errors in the code of a node, also if all commands are equal.

`integration/mutants` checks many more errors in the core, with commands that all differ.
"""

import asyncio
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from consensual.raft import Node
from consensual.raft.commands.handlers import Outcome
from consensual.raft.core import reads, replication
from consensual.raft.core.state import State
from consensual.raft.driver.apply.entries import EntryCommands
from consensual.raft.errors import NoLeader, StorageCorrupted
from consensual.testing import Simulation, settle
from consensual.testing.simulation.disk import Disk
from tests.unit.simulation.ledger import broken_invariants

Patch = pytest.MonkeyPatch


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


# Wrong variants of `Node.execute`.

execute = Node.execute


async def refuses_after_it_has_applied(node: Node, *command: Any, **options: Any) -> None:
    await execute(node, *command, **options)
    raise NoLeader('it is applied all the same')


async def acknowledges_without_applying(*_: Any, **__: Any) -> int:
    return 1


async def raises_an_undocumented_error(*_: Any, **__: Any) -> None:
    raise KeyError('add')


@pytest.mark.parametrize(
    ('wrong', 'invariant'),
    [
        (refuses_after_it_has_applied, 'refused_is_never_applied'),
        (acknowledges_without_applying, 'acknowledged_is_applied'),
        (raises_an_undocumented_error, 'calls_end_as_documented'),
    ],
)
def test_wrong_outcome_of_a_call_is_found(
    simulation: Simulation, monkeypatch: Patch, wrong: Any, invariant: str
) -> None:
    monkeypatch.setattr(Node, 'execute', wrong)
    call = simulation['n1'].execute('add', 1)
    assert simulation.run_until(lambda: call.is_done)
    assert (call.error is None) is (wrong is acknowledges_without_applying)
    assert broken_invariants(simulation) == {invariant}


def test_command_that_is_applied_after_its_refusal_is_found(
    simulation: Simulation, monkeypatch: Patch
) -> None:
    tasks = []

    async def refuse(node: Any, *command: Any, **options: Any) -> None:
        tasks.append(node.loop.create_task(execute(node, *command, **options)))
        raise NoLeader('it will be applied all the same')

    monkeypatch.setattr(Node, 'execute', refuse)
    with pytest.raises(NoLeader):
        simulation['n1'].execute('add', 1).result()
    assert broken_invariants(simulation) == set()
    simulation.run(1.0)
    assert broken_invariants(simulation) == {'refused_is_never_applied'}
