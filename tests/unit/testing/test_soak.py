"""`python -m tests.soak` runs random clusters, and reports violations of the rules."""

import itertools
import re
from pathlib import Path
from typing import Any

import pytest

from tests.soak import __main__
from tests.soak.__main__ import main
from tests.soak.cluster import Plan, Report, Store
from tests.support.run_python import run_python

Output = pytest.CaptureFixture[str]


def counts_in(output: str) -> dict[str, int]:
    """Return the counts in the first line of the report, by name, without the measured times."""
    pairs = re.findall(r'(\d+) ([a-z -]+)', output.splitlines()[0])
    measured = 's of clusters', 'node-seconds'
    return {name: int(number) for number, name in pairs if name not in measured}


@pytest.fixture(name='broken_store')
def make_store_not_deterministic(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the state machine of the soak return different results on each node."""
    numbers = itertools.count()

    def put(store: Store, parameters: list[Any]) -> None:
        key, value = parameters
        store.values[key] = f'{value} {next(numbers)}'

    monkeypatch.setattr(Store, '_put', put)


@pytest.mark.more
@pytest.mark.parametrize(
    ('seeds', 'seconds'), [('30', '10'), pytest.param('60', '20', marks=pytest.mark.long)]
)
def test_random_clusters_violate_no_rule(
    seeds: str, seconds: str, capsys: Output, tmp_path: Path
) -> None:
    """All invariants hold, and the histories of all clients are linearizable."""
    status = main(['--seeds', seeds, '--seconds', seconds, '--traces', str(tmp_path)])
    output = capsys.readouterr().out
    assert status == 0, output
    assert output.startswith(f'{seeds} seeds, ')
    assert output.endswith('\nviolations: 0\n')
    assert list(tmp_path.iterdir()) == []


@pytest.mark.more
def test_command_prints_a_report_and_exits_with_0() -> None:
    done = run_python('-m', 'tests.soak', '--seeds', '2', '--seconds', '3')
    assert done.returncode == 0, done.stderr
    assert re.fullmatch(r'(… \d of 2: .*\n)*', done.stderr)  # the progress, on a slow machine
    report, speed, end = done.stdout.splitlines()
    assert report.startswith('2 seeds, ')
    assert re.fullmatch(r'\d+ node-seconds per second of real time', speed)
    assert end == 'violations: 0'


@pytest.mark.more
def test_soak_runs_commands_faults_and_membership_changes(capsys: Output) -> None:
    """If the clusters did nothing, the soak would not find violations."""
    assert main(['--from-seed', '1', '--seeds', '4', '--seconds', '5']) == 0
    done = counts_in(capsys.readouterr().out)
    counted = 'steps', 'messages', 'faults', 'membership changes', 'commands acknowledged', 'reads'
    assert {name for name in counted if done[name] < 10} == set()


@pytest.mark.more
def test_seed_gives_the_same_run_wherever_the_soak_begins(capsys: Output) -> None:
    """The run of a seed does not depend on the runs before it."""
    parts = []
    for seeds in (['--seeds', '4'], ['--seeds', '1'], ['--from-seed', '1', '--seeds', '3']):
        assert main(['--seconds', '4', *seeds]) == 0
        parts.append(counts_in(capsys.readouterr().out))
    whole, first, others = parts
    assert whole == {name: first[name] + others[name] for name in whole}


@pytest.mark.more
@pytest.mark.usefixtures('broken_store')
def test_violation_is_reported_with_commands_to_replay_and_repeat_it(
    capsys: Output, tmp_path: Path
) -> None:
    assert main(['--seconds', '5', '--traces', str(tmp_path)]) == 1
    output = capsys.readouterr().out
    assert re.search(
        r'^\[\d+\.\d+\] applied_is_the_same_everywhere: n\d is not', output, re.MULTILINE
    )
    *_, violations, replay, repeat = output.splitlines()
    assert re.fullmatch(r'violations: [1-9]\d*', violations)
    path = tmp_path / 'soak-0.trace'
    assert replay == f'to see the trace: python -m consensual replay {path}'
    assert repeat == 'to repeat it: python -m tests.soak --from-seed 0 --seeds 1 --seconds 5'
    replayed = run_python(*replay.partition('python ')[2].split())
    assert replayed.returncode == 0, replayed.stderr
    assert replayed.stdout.endswith('all outputs match the trace\n')


@pytest.mark.more
@pytest.mark.usefixtures('broken_store')
def test_printed_command_repeats_the_run(capsys: Output, tmp_path: Path) -> None:
    main(['--from-seed', '4', '--seconds', '5', '--traces', str(tmp_path)])
    output = capsys.readouterr().out
    arguments = output.splitlines()[-1].partition('tests.soak ')[2].split()
    assert main([*arguments, '--traces', str(tmp_path)]) == 1
    assert counts_in(capsys.readouterr().out) == counts_in(output)


@pytest.mark.more
def test_history_that_is_not_linearizable_is_a_violation(
    capsys: Output, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All nodes return the same wrong value, so only the history of the clients shows the error."""

    def get(_store: Store, _key: str) -> int:
        return -1

    monkeypatch.setattr(Store, '_get', get)
    assert main(['--seconds', '5', '--traces', str(tmp_path)]) == 1
    assert '] linearizable: ' in capsys.readouterr().out


def test_crash_of_the_soak_prints_the_seed(capsys: Output, monkeypatch: pytest.MonkeyPatch) -> None:
    def run_plan(plan: Plan) -> Report:
        raise RuntimeError(f'{plan.seed}: on purpose')

    monkeypatch.setattr(__main__, 'run_plan', run_plan)
    with pytest.raises(RuntimeError, match='on purpose'):
        main(['--from-seed', '7', '--seeds', '2'])
    message = 'seed 7 crashed; to repeat it: python -m tests.soak --from-seed 7 --seeds 1'
    assert message in capsys.readouterr().out


def test_interrupted_soak_prints_how_to_continue(
    capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_plan(plan: Plan) -> Report:
        if plan.seed == 12:
            raise KeyboardInterrupt
        return Report(seeds=1)

    monkeypatch.setattr(__main__, 'run_plan', run_plan)
    assert main(['--from-seed', '10', '--seeds', '5', '--seconds', '1']) == 130  # SIGINT
    output = capsys.readouterr().out
    assert output.startswith('2 seeds, ')
    assert 'to continue: python -m tests.soak --from-seed 12 --seeds 3' in output


@pytest.mark.parametrize(('text', 'seconds'), [('1.5', 1.5), ('500ms', 0.5), ('1m', 60.0)])
def test_seconds_take_a_unit(text: str, seconds: float, monkeypatch: pytest.MonkeyPatch) -> None:
    plans = []
    monkeypatch.setattr(__main__, 'run_plan', lambda plan: plans.append(plan) or Report(seeds=1))
    assert main(['--seeds', '1', '--seconds', text]) == 0
    assert [plan.seconds for plan in plans] == [seconds]


def test_long_soak_reports_its_progress(capsys: Output, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(__main__, 'PROGRESS_INTERVAL', -1.0)  # report after each seed
    monkeypatch.setattr(__main__, 'run_plan', lambda _: Report(seeds=1))
    assert main(['--from-seed', '4', '--seeds', '2', '--seconds', '1']) == 0
    progress = capsys.readouterr().err.splitlines()
    assert [line.partition(':')[0] for line in progress] == ['… 1 of 2', '… 2 of 2']


@pytest.mark.parametrize(
    ('arguments', 'message'),
    [
        (['--seeds', '0'], 'argument --seeds: 0 is not a positive number'),
        (['--seeds', 'many'], "argument --seeds: invalid positive int value: 'many'"),
        (['--seconds', '-1'], 'argument --seconds: -1 is not a positive number'),
        (['--seconds', 'inf'], "argument --seconds: invalid duration 'inf': use"),
        (['--seconds', 'nan'], "argument --seconds: invalid duration 'nan': use"),
        (['--seconds', '1w'], "argument --seconds: invalid duration '1w': use"),
        (['--from-seed', 'x'], "argument --from-seed: invalid int value: 'x'"),
        (['--traces', 'no-such-folder'], '--traces: no-such-folder is not a directory'),
        (['--minutes', '1'], 'unrecognized arguments: --minutes 1'),
    ],
)
def test_invalid_arguments_exit_with_2_and_the_reason(
    arguments: list[str], message: str, capsys: Output
) -> None:
    with pytest.raises(SystemExit) as caught:
        main(arguments)
    assert caught.value.code == 2
    assert message in capsys.readouterr().err
