"""A `Cron` under random faults; see `cron_histories`."""

import pytest

from tests.unit.simulation.cron_histories import play


def check(seed):
    history = play(seed)
    assert history.errors == [], f'seed {seed}'
    assert history.counts['due times'] >= 5


@pytest.mark.more
def test_due_time_gets_one_job_runs_do_not_overlap_and_the_latest_runs_in_the_end():
    for seed in range(2):
        check(seed)


@pytest.mark.long
@pytest.mark.parametrize('seed', range(2, 40))
def test_further_seeds(seed):
    check(seed)
