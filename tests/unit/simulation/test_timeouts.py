"""The invariants hold when faults outlast the timeouts of the core and of the driver."""

import pytest

from tests.soak.timeouts import run_timeouts
from tests.support.marks import seeds


@pytest.mark.parametrize('seed', seeds(quick=0, more=4, total=30))
def test_expired_timeouts_break_no_invariant(seed):
    assert run_timeouts(seed, 20.0).broken == []
