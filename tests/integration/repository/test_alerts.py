"""The alerts of deploy/alerts.yml, as Prometheus computes them from the histories in alerts.yml."""

import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
HISTORIES = Path(__file__).with_name('alerts.yml')


@pytest.mark.more
@pytest.mark.skipif(
    shutil.which('promtool') is None, reason='promtool is not installed: it is part of Prometheus'
)
def test_alerts_fire_for_the_histories_that_they_are_meant_for() -> None:
    run = subprocess.run(
        ['promtool', 'test', 'rules', HISTORIES],  # noqa: S607 - found by PATH, as in a shell
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 0, run.stdout + run.stderr
