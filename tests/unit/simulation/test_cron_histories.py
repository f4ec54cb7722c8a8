"""A `Cron` under random faults; see `cron_histories`."""

import pytest

from tests.unit.simulation.cron_histories import KINDS, play


def check(seed, kind='fixed'):
    history = play(seed, kind)
    assert history.errors == [], f'seed {seed}'
    assert history.counts['due times'] >= 5


@pytest.mark.more
def test_due_time_gets_one_job_runs_do_not_overlap_and_the_latest_runs_in_the_end():
    for seed in range(3):
        check(seed)


@pytest.mark.more
def test_loaded_schedules_obey_pauses_and_limits_and_none_is_forgotten_while_listed():
    check(0, 'loaded')


@pytest.mark.long
@pytest.mark.parametrize('kind', KINDS)
@pytest.mark.parametrize('seed', range(2, 40))
def test_further_seeds(seed, kind):
    check(seed, kind)
