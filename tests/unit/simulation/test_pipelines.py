"""The soak test of full queues. `integration/mutants/full_queues.py` has bugs that it finds."""

import pytest

from consensual.testing.__main__ import main
from consensual.testing.deployment.pipelines import run_pipeline
from tests.support.marks import seeds

pytestmark = pytest.mark.more


@pytest.mark.parametrize('seed', seeds(quick=0, more=3, total=15))
def test_full_pipeline_drains_when_faults_and_producers_stop(seed: int) -> None:
    report = run_pipeline(seed, 10)
    assert report.broken == []
    assert report.acknowledged > 0


def test_command_line_repeats_the_run_of_a_seed(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(['soak', '--pipelines', '--seeds', '1', '--seconds', '2']) == 0
    assert str(run_pipeline(0, 2)) in capsys.readouterr().out
