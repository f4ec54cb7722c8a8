"""A `Cron` under random faults; see `cron_histories`."""

import pytest

from tests.support.marks import seeds
from tests.unit.simulation.cron_histories import play


@pytest.mark.parametrize('seed', seeds(quick=0, more=3, total=40))
def test_due_time_gets_one_job_runs_do_not_overlap_and_the_latest_runs_in_the_end(seed):
    history = play(seed)
    assert history.errors == []
    assert history.counts['due times'] >= 5
