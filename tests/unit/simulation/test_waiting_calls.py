"""A few seeds of `workshop`. Its mutants are in `tests/integration/mutants/waiting.py`."""

import pytest

from tests.support.marks import seeds
from tests.unit.simulation.workshop import main, play


@pytest.mark.parametrize('seed', seeds(quick=0, more=8, total=20))
def test_jobs_permits_timers_watchers_and_waiters_survive_faults(seed: int) -> None:
    totals, broken = play(seed)
    assert (broken, totals['leases'] > 0) == ([], True)


@pytest.mark.more
def test_same_seed_gives_the_same_run(capsys: pytest.CaptureFixture[str]) -> None:
    first, second = [(main(['--seeds', '2']), capsys.readouterr().out) for _ in range(2)]
    assert first == second
    assert first[0] == 0
