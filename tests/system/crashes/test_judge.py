"""`Judge` finds lost, repeated and invented commands, and states that differ."""

from collections.abc import Iterable
from typing import Any

from tests.support.processes.summarising_ledger import SummarisingLedger
from tests.system.crashes.judge import Judge


def state_of(*numbers: int) -> Any:
    """Return the state of a node that has applied these commands; each command is a number."""
    ledger = SummarisingLedger()
    for number in numbers:
        ledger.processors['put'](number)
    return ledger.snapshot()


def judge_of(submitted: int, acknowledged: Iterable[int] = ()) -> Judge:
    """Return a judge after the commands 1 to `submitted`, some of which were acknowledged."""
    judge = Judge()
    for number in range(1, submitted + 1):
        judge.submit(number)
    for number in acknowledged:
        judge.acknowledge(number)
    return judge


def test_unacknowledged_commands_may_be_applied_or_not() -> None:
    state = state_of(1, 2, 4)
    assert judge_of(5, acknowledged=[1, 2]).check({'alice': state, 'bob': state}) == []


def test_lost_command_is_found() -> None:
    lost = judge_of(3, acknowledged=[1, 2]).check({'alice': state_of(1, 3)})
    assert lost == ['alice: 1 commands were acknowledged, but are not applied: 2, …']


def test_command_that_was_applied_and_then_lost_is_found() -> None:
    """Another client may have read it, although it was not acknowledged."""
    judge = judge_of(2)
    assert judge.check({'alice': state_of(1, 2)}) == []
    (gone,) = judge.check({'alice': state_of(1)})
    assert gone == 'alice: 1 commands were applied before, but are not any more: 2, …'


def test_command_that_is_applied_twice_is_found() -> None:
    twice = judge_of(2, acknowledged=[1]).check({'alice': state_of(1, 2, 1)})
    assert twice[0] == 'alice: 1 commands are applied more than once: 1, …'
    assert twice[1] == 'alice: the state counts 3 commands, but has 2'


def test_command_that_was_never_submitted_is_found() -> None:
    (invented,) = judge_of(2, acknowledged=[1]).check({'alice': state_of(1, 3)})
    assert invented == 'alice: 1 commands were never submitted, but are applied: 3, …'


def test_states_that_differ_are_found() -> None:
    """Here only the order of the commands differs."""
    (differing,) = judge_of(2, acknowledged=[1, 2]).check(
        {'alice': state_of(1, 2), 'bob': state_of(2, 1)}
    )
    assert differing.startswith('the states of alice and bob differ: {')
