"""The short form of `python -m tests.system.nemesis`."""

import sys
from pathlib import Path

import pytest

from tests.system.nemesis.experiment import Experiment


@pytest.mark.skipif(sys.platform == 'win32', reason='needs SIGSTOP')
def test_callers_get_right_answers_while_processes_are_killed_and_frozen(tmp_path: Path) -> None:
    experiment = Experiment(tmp_path, seed=1)
    experiment.run(seconds=15)
    assert experiment.violations == []
