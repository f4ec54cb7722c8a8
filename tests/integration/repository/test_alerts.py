"""The alerts of deploy/alerts.yml, as Prometheus computes them from the histories in alerts.yml."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
HISTORIES = Path(__file__).with_name('alerts.yml')


pytestmark = pytest.mark.skipif(
    shutil.which('promtool') is None, reason='promtool is not installed: it is part of Prometheus'
)


def check(histories: Path) -> None:
    run = subprocess.run(
        ['promtool', 'test', 'rules', histories],  # noqa: S607 - found by PATH, as in a shell
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 0, run.stdout + run.stderr


def series(name: str, instance: str, values: str, labels: str = '') -> dict[str, str]:
    return {
        'series': f'{name}{{job="consensual",instance="{instance}",{labels}}}',
        'values': values,
    }


def check_firing(folder: Path, histories: dict[str, list[dict[str, str]]]) -> None:
    """Check that each history causes one alert, in a cluster that is healthy otherwise."""
    healthy = [series('up', 'a', '1x20'), series('consensual_has_leader', 'a', '1x20')]
    fires = {
        'expr': 'count(ALERTS{alertstate="firing"})',
        'eval_time': '15m',
        'exp_samples': [{'labels': '{}', 'value': 1}],
    }
    tests = [
        {
            'name': name,
            'interval': '1m',
            'input_series': healthy + each,
            'promql_expr_test': [fires],
        }
        for name, each in histories.items()
    ]
    path = folder / 'histories.yml'
    path.write_text(json.dumps({'rule_files': [str(ROOT / 'deploy/alerts.yml')], 'tests': tests}))
    check(path)


@pytest.mark.more
def test_alerts_fire_for_the_histories_that_they_are_meant_for() -> None:
    check(HISTORIES)


@pytest.mark.more
def test_each_kind_of_problem_causes_an_alert(tmp_path: Path) -> None:
    page = (ROOT / 'docs/operations/troubleshooting.md').read_text('utf-8')
    cells = re.findall(r'^\| ([^|]+)', page.partition('| kind |')[2], re.MULTILINE)
    kinds = [*re.findall(r'`(\w+)`', ''.join(cells)), 'of_an_application']
    histories = {it: [series('consensual_problems', 'a', '1x20', f'kind="{it}"')] for it in kinds}
    histories['failed'].append(series('consensual_failed', 'a', '1x20'))
    check_firing(tmp_path, histories)


@pytest.mark.more
def test_replica_that_cannot_join_does_not_hide_waiting_jobs(tmp_path: Path) -> None:
    age = 'consensual_part_queue_oldest_ready_seconds'
    ages = [series(age, 'a', '0+60x20', 'part="mails"'), series(age, 'b', '0x20', 'part="mails"')]
    signs = 'consensual_has_leader', 'consensual_voters'
    check_firing(tmp_path, {sign: [*ages, series(sign, 'b', '0x20')] for sign in signs})
