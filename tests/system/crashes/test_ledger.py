"""`SummarisingLedger` records the commands that were applied, repeated ones, and their order."""

from itertools import permutations

from tests.support.processes.summarising_ledger import SummarisingLedger, add, numbers_of


def test_runs_do_not_depend_on_the_order_of_the_numbers() -> None:
    """A run is a range of numbers without a gap. `add` returns whether the number is new."""
    for numbers in permutations([1, 2, 3, 5, 6]):
        runs: list[list[int]] = []
        assert [add(runs, number) for number in numbers] == 5 * [True]
        assert runs == [[1, 3], [5, 6]]
        assert numbers_of(runs) == {1, 2, 3, 5, 6}
        assert [add(runs, number) for number in numbers] == 5 * [False]


def ledger_of(*numbers: int) -> SummarisingLedger:
    ledger = SummarisingLedger()
    for number in numbers:
        ledger.processors['put'](number)
    return ledger


def test_repeated_command_is_recorded() -> None:
    ledger = ledger_of(1, 2, 1)
    assert (ledger.twice, ledger.count, ledger.runs) == ([1], 3, [[1, 2]])


def test_state_depends_on_the_order_of_commands() -> None:
    assert ledger_of(1, 2).order != ledger_of(2, 1).order


def test_restored_ledger_behaves_like_the_original() -> None:
    """Later commands do not change the snapshot."""
    ledger, restored = ledger_of(1, 2, 9), ledger_of(4)
    snapshot = ledger.snapshot()
    restored.restore(snapshot)
    assert restored.snapshot() == snapshot
    for each in ledger, restored:
        each.processors['put'](3)
        each.processors['put'](1)
    assert restored.snapshot() == ledger.snapshot()
    assert snapshot == ledger_of(1, 2, 9).snapshot()
    ledger.reset()
    assert ledger.snapshot() == SummarisingLedger().snapshot()
