"""No check of the testing kit accuses a program that follows the rules."""

from contextlib import nullcontext, suppress
from typing import Any

import pytest

from consensual.raft.errors import ProcessorFailed
from consensual.testing import InvariantsBroken, Simulation, check_commands, settle
from consensual.testing.hash_order import find_difference
from tests.integration.testing.correct_machines import (
    MACHINES,
    OBJECTS,
    Calendar,
    Notes,
    Refuses,
    Visit,
)

TEXTS = [f'note {letter} of {letter * 2}' for letter in 'qwertyuiopasdfghjklzxcvbnm0123456789']
"""More than `MOST_RESTARTS`, so that a restarted process applies several commands."""


def each_of(types: tuple[type, ...]) -> Any:
    return pytest.mark.parametrize(
        'type_',
        [pytest.param(each, marks=() if each is Notes else pytest.mark.more) for each in types],
    )


def simulate(type_: type, texts: list[str]) -> None:
    """Write the texts, three at a time. Nodes restart from snapshots meanwhile."""
    with Simulation(type_, seed=1, snapshot_every=5) as simulation:
        n1, n2, n3 = simulation.start_cluster(3)
        for start in range(0, len(texts), 3):
            calls = [n1.execute('write', {'text': text}) for text in texts[start : start + 3]]
            for call in calls:
                with suppress(ProcessorFailed) if issubclass(type_, Refuses) else nullcontext():
                    call.result()
            if type_ in OBJECTS:
                n1.query('read').result()
            if start == 9:
                n2.restart()
            elif start == 21:
                n3.restart(with_disk=False)
        settle(simulation)


@each_of(MACHINES + OBJECTS)
def test_simulation_and_other_processes_accept_a_correct_class(type_: type) -> None:
    simulate(type_, TEXTS[:2])
    simulate(type_, TEXTS)
    assert find_difference() is None


@each_of(OBJECTS)
@pytest.mark.parametrize('length', [3, len(TEXTS)])
def test_check_commands_accepts_a_correct_class(type_: type, length: int) -> None:
    check_commands(type_, [call for text in TEXTS[:length] for call in (('write', text), 'read')])


@pytest.mark.more
def test_value_that_was_valid_when_it_was_sent_is_accepted_twenty_years_later() -> None:
    check_commands(Calendar, [('book', Visit.soon())])


def test_processor_may_return_a_part_of_its_state() -> None:
    """The invariant `result_is_from_the_processor` fails if the first caller gets both notes."""

    class Sharing(Notes):
        def write(self, note: Any) -> Any:
            super().write(note)
            return self.notes

    simulate(Sharing, TEXTS[:2])


def test_result_that_a_later_command_changes_is_reported() -> None:
    """JSON cannot represent this result, so the node does not copy it."""

    class Careless(Notes):
        def write(self, note: Any) -> Any:
            super().write(note)
            return {(1, 2): self.notes}

    with pytest.raises(InvariantsBroken, match='result_is_from_the_processor'):
        simulate(Careless, TEXTS[:2])
