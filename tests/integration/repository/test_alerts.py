"""The alerts of deploy/alerts.yml and of the manual, as Prometheus computes them from histories."""

import json
import re
import shutil
import subprocess
from pathlib import Path
from textwrap import indent

import pytest

from tests.support.pages import ROOT, fragment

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


def series(
    name: str, instance: str, values: str, labels: str = '', job: str = 'consensual'
) -> dict[str, str]:
    return {
        'series': f'{name}{{job="{job}",instance="{instance}",{labels}}}',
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


@pytest.mark.long
def test_alerts_fire_for_the_histories_that_they_are_meant_for() -> None:
    check(HISTORIES)


@pytest.mark.long
def test_each_kind_of_problem_causes_an_alert(tmp_path: Path) -> None:
    page = (ROOT / 'docs/operations/troubleshooting.md').read_text('utf-8')
    cells = re.findall(r'^\| ([^|]+)', page.partition('| kind |')[2], re.MULTILINE)
    kinds = [*re.findall(r'`(\w+)`', ''.join(cells)), 'of_an_application']
    histories = {it: [series('consensual_problems', 'a', '1x20', f'kind="{it}"')] for it in kinds}
    histories['failed'].append(series('consensual_failed', 'a', '1x20'))
    check_firing(tmp_path, histories)


@pytest.mark.long
def test_replica_that_cannot_join_does_not_hide_waiting_jobs(tmp_path: Path) -> None:
    age = 'consensual_part_queue_oldest_ready_seconds'
    ages = [series(age, 'a', '0+60x20', 'part="mails"'), series(age, 'b', '0x20', 'part="mails"')]
    signs = 'consensual_has_leader', 'consensual_voters'
    check_firing(tmp_path, {sign: [*ages, series(sign, 'b', '0x20')] for sign in signs})


def job_age(instance: str, values: str, job: str = 'consensual') -> dict[str, str]:
    name = 'consensual_part_queue_oldest_running_seconds'
    return series(name, instance, values, 'part="mails"', job)


def check_sample_alert(folder: Path, history: list[dict[str, str]], *, fires: bool) -> None:
    """Check whether the manual's alert ever fires in 20 minutes, with a sample every 15 s."""
    rule = fragment('reference/metrics', '- alert: MailJobHangs')
    (folder / 'rules.yml').write_text(f'groups:\n- name: manual\n  rules:\n{indent(rule, "  ")}')
    has_fired = {
        'expr': 'count(max_over_time(ALERTS{alertstate="firing"}[20m]))',
        'eval_time': '20m',
        'exp_samples': [{'labels': '{}', 'value': 1}] if fires else [],
    }
    test = {'interval': '15s', 'input_series': history, 'promql_expr_test': [has_fired]}
    path = folder / 'histories.yml'
    path.write_text(
        json.dumps({'rule_files': ['rules.yml'], 'evaluation_interval': '15s', 'tests': [test]})
    )
    check(path)


@pytest.mark.long
def test_idle_second_cluster_does_not_hide_a_hung_job(tmp_path: Path) -> None:
    history = [job_age('a', '0+15x80'), job_age('b', '0x80', job='staging')]
    check_sample_alert(tmp_path, history, fires=True)


@pytest.mark.long
@pytest.mark.parametrize('sign', ['consensual_has_leader', 'consensual_voters'])
def test_replica_that_cannot_join_does_not_hide_a_hung_job(sign: str, tmp_path: Path) -> None:
    history = [job_age('a', '0+15x80'), job_age('b', '0x80'), series(sign, 'b', '0x80')]
    check_sample_alert(tmp_path, history, fires=True)


@pytest.mark.long
def test_job_that_looks_old_for_a_moment_after_an_outage_causes_no_alert(tmp_path: Path) -> None:
    check_sample_alert(tmp_path, [job_age('a', '0x60 906 0x20')], fires=False)
