"""The soak test with clients. `integration/mutants/callers.py` has bugs that it must find."""

from pathlib import Path
from typing import Any

import pytest

from tests.soak.__main__ import main
from tests.soak.deployment import run_deployment, run_store
from tests.soak.journal import Activity
from tests.soak.judge import judge
from tests.soak.workload import FinalState
from tests.support.marks import seeds


@pytest.mark.parametrize('seed', seeds(quick=1, more=3, total=15))
@pytest.mark.more
def test_misbehaving_callers_get_right_answers_under_faults(seed: int) -> None:
    report = run_deployment(seed, 20)
    assert report.broken == []
    assert report.acknowledged > 0


@pytest.mark.parametrize('seed', seeds(quick=1, more=3, total=15))
@pytest.mark.more
def test_locks_of_the_store_outlast_killed_holders_and_waiters(seed: int) -> None:
    report = run_store(seed, 20)
    assert report.broken == []
    assert report.acknowledged > 0


@pytest.mark.more
def test_command_line_runs_the_store(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(['--store', '--seeds', '1', '--seconds', '2']) == 0
    assert str(run_store(0, 2)) in capsys.readouterr().out


@pytest.mark.more
def test_seed_gives_the_same_trace(tmp_path: Path) -> None:
    for name in 'ab':
        run_deployment(3, 10, tmp_path / name)
    assert (tmp_path / 'a').read_bytes() == (tmp_path / 'b').read_bytes()


@pytest.mark.more
def test_command_line_runs_it(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(['--clients', '--seeds', '1', '--seconds', '2']) == 0
    assert str(run_deployment(0, 2)) in capsys.readouterr().out


def call(kind: str, start: float = 0, **facts: Any) -> Activity:
    return Activity('x', 'c1', kind, start, start + 1, **{'status': 'ok'} | facts)


def body(kind: str, start: float, token: int, **facts: Any) -> Activity:
    return call(kind, start, token=token, entered=start, **{'left': start + 1} | facts)


JOB = {'item': 'x', 'has_worked': True}


@pytest.mark.parametrize(
    ('rule', 'activities', 'final'),
    [
        ('calls_end_as_documented', [call('get', status='unexpected')], {}),
        ('applied_once', [call('append', value=1)], {'ledger': ['x', 'x']}),
        ('applied_once', [call('add', value=1)], {'counter': 2}),
        ('refused_is_never_applied', [call('append', status='refused')], {'ledger': ['x']}),
        ('no_acknowledged_command_is_lost', [call('append')], {}),
        ('bulk_call_applies_a_prefix', [call('bulk', unsure=2)], {'ledger': ['x/1']}),
        ('linearizable', [call('add', value=1), call('get', 2, value=0)], {'counter': 1}),
        ('no_job_is_lost', [call('put')], {}),
        (
            'finished_job_stays_finished',
            [call('put'), body('take', 1, 1, **JOB), body('take', 3, 2, attempt=1, **JOB)],
            {},
        ),
        ('barrier_needs_all_parties', [call('barrier', status='lost'), call('barrier', 1)], {}),
        ('holders_do_not_overlap', [body('lock', 0, 1, status='lost'), body('lock', 0.5, 2)], {}),
        ('cancelled_until_it_ends', [body('lock', 0, 1, status='lost', cancelled=1, left=99)], {}),
        ('tokens_increase', [body('lock', 0, 2), body('lock', 2, 1)], {}),
        ('no_run_without_the_lock', [body('run', 0, 2), body('run', 2, 1), body('run', 4, 1)], {}),
        ('nothing_stays_held', [], {'held': ['permits']}),
    ],
)
def test_judge_finds_a_broken_rule(
    rule: str, activities: list[Activity], final: dict[str, Any]
) -> None:
    state = FinalState(**{'counter': 0, 'ledger': [], 'held': []} | final)
    assert {name for name, _ in judge(activities, state, lambda _: True)} == {rule}
