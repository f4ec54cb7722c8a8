"""The mutants fit the source, and some of them are killed.

To run all of them: `python -m tests.integration.mutants`, with and without `--tests`.
"""

import subprocess
from pathlib import Path

import pytest

from tests.integration.mutants.__main__ import main, show, show_tests
from tests.integration.mutants.catalogue import MUTANTS, TESTED
from tests.integration.mutants.mutant import PACKAGE, Edit, Mutant, OutdatedMutant
from tests.integration.mutants.runner import FOUND_AT, TEST_TIMEOUT, run_tests, simulate
from tests.integration.mutants.survivors import HARMLESS, OUT_OF_REACH

BY_TESTS = (*TESTED, *HARMLESS, *OUT_OF_REACH)

QUICK = 'acknowledges_before_durable', 'applies_every_copy', 'unfinished_write_counts_as_done'
SLOWER = (
    'applies_while_another_is_awaited',  # its simulation would not end
    'chunks_are_deleted_while_they_are_sent',
    'client_resends_under_a_new_number',
    'dropped_learner_starts_again',
    'end_of_a_lease_drops_its_job',
    'failed_attempt_blocks_its_line',
    'learners_decide',
    'no_consistency_check',
    'no_joint_consensus',
    'takes_every_rejection_for_an_eviction',
)
QUICK_BY_TESTS = (
    'snapshot_is_not_written',
    'damaged_snapshot_is_installed',
    'lost_incarnation_stays_a_voter',
    'matching_tail_is_dropped',
    'own_vote_before_durable',
)
NOTHING = Edit(
    'core/commitment.py',
    '    """Return whether this node knows that an entry of the current term is committed.',
    '    """This docstring has no effect.',
)


@pytest.mark.parametrize('mutant', [*MUTANTS, *BY_TESTS], ids=lambda mutant: mutant.name)
@pytest.mark.every_turn
def test_mutant_fits_the_source(mutant: Mutant) -> None:
    for edit in mutant.edits:
        source = (PACKAGE / 'raft' / edit.file).read_text('utf-8')
        assert edit.applied_to(source) != source


def test_names_of_mutants_are_unique() -> None:
    names = {mutant.name for mutant in (*MUTANTS, *BY_TESTS)}
    assert len(names) == len(MUTANTS) + len(BY_TESTS)
    assert len(MUTANTS) >= 25
    assert FOUND_AT.keys() <= {mutant.name for mutant in MUTANTS}


@pytest.mark.parametrize('mutant', BY_TESTS, ids=lambda mutant: mutant.name)
@pytest.mark.every_turn
def test_mutant_that_the_simulator_does_not_kill_has_a_test(mutant: Mutant) -> None:
    path, name = mutant.killed_by
    assert f'def {name}(' in (PACKAGE.parent / path).read_text('utf-8')


@pytest.mark.parametrize(
    'name', [*QUICK, *(pytest.param(name, marks=pytest.mark.long) for name in SLOWER)]
)
def test_mutant_is_killed(name: str) -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == name)
    assert simulate(mutant, range(mutant.seeds)).seed is not None


@pytest.mark.more
def test_mutants_are_killed_by_their_tests() -> None:
    chosen = [mutant for mutant in BY_TESTS if mutant.name in QUICK_BY_TESTS]
    assert len(chosen) == len(QUICK_BY_TESTS)
    assert [mutant.name for mutant, is_killed in run_tests(chosen) if not is_killed] == []


@pytest.mark.more
def test_mutant_that_survives_its_test_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    test = 'tests/unit/raft/core/test_log.py', 'test_terms_never_decrease_along_a_log'
    assert show_tests([Mutant('a_docstring', NOTHING, 'none', 0, killed_by=test)]) == 1
    assert '1 mutants; these survived: a_docstring' in capsys.readouterr().out


@pytest.mark.parametrize(('share', 'status', 'verdict'), [(0.1, 0, 'yes'), (0.9, 1, 'unknown')])
def test_timeout_kills_a_mutant_only_if_the_test_is_quick_without_it(
    share: float,
    status: int,
    verdict: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Without the mutant, the test takes this share of the limit."""

    def run(command: list[str], *, cwd: Path, timeout: float, **_: object) -> object:
        is_mutated = NOTHING.after in (cwd / 'consensual/raft' / NOTHING.file).read_text('utf-8')
        if is_mutated or share * TEST_TIMEOUT > timeout:
            raise subprocess.TimeoutExpired(command, timeout)
        return subprocess.CompletedProcess(command, 0, '', '')

    monkeypatch.setattr(subprocess, 'run', run)
    assert show_tests([Mutant('slow', NOTHING, 'none', 0, killed_by=('a.py', 'test_a'))]) == status
    assert f'| test_a | {verdict}' in capsys.readouterr().out


@pytest.mark.more
def test_unknown_test_raises_an_error() -> None:
    test = 'tests/unit/raft/core/test_log.py', 'test_of_nothing'
    with pytest.raises(RuntimeError, match='test_of_nothing'):
        show_tests([Mutant('a_docstring', NOTHING, 'none', 0, killed_by=test)])


@pytest.mark.more
def test_mutant_that_survives_the_simulator_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    assert show([Mutant('a_docstring', NOTHING, 'none', 2)]) == 1
    assert '1 mutants; these survived: a_docstring' in capsys.readouterr().out


def test_edit_of_an_unknown_text_is_refused() -> None:
    with pytest.raises(OutdatedMutant, match='0 times'):
        NOTHING.applied_to('something else')


def test_edit_of_an_ambiguous_text_is_refused() -> None:
    with pytest.raises(OutdatedMutant, match='2 times'):
        NOTHING.applied_to(2 * f'{NOTHING.before}\n')


def test_edit_of_two_lines_is_refused() -> None:
    with pytest.raises(OutdatedMutant, match='exactly one line'):
        Edit('a.py', 'a = 1\nb = 1', 'a = 2\nb = 2').applied_to('a = 1\nb = 1')


def test_unknown_name_is_bad_input(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        main(['--only', 'unknown_name'])
    assert exit_.value.code == 2
    assert 'unknown_name' in capsys.readouterr().err


def test_mutant_without_seeds_needs_an_option(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with pytest.raises(SystemExit) as exit_:
        main(['--only', 'keeps_no_tail'])
    assert exit_.value.code == 2
    assert '--tests' in capsys.readouterr().err
