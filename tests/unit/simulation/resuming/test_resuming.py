"""The matrix. CI runs each call on each backend through some faults, and `--long` runs the rest."""

from itertools import product

import pytest

from tests.unit.simulation.resuming.scene import BACKENDS, FAULTS, find_failures

IN_CI = (
    'killed while it holds',
    'killed while it waits',
    'outage of 60 s',
    'cut off during the release',
)


def cell(seed, backend, fault):
    is_cheap = backend == 'client of the store' and fault != 'outage of 20 min'
    mark = pytest.mark.more if seed == 0 and (is_cheap or fault in IN_CI) else pytest.mark.long
    return pytest.param(backend, fault, seed, marks=mark)


@pytest.mark.parametrize(
    ('backend', 'fault', 'seed'), [cell(*each) for each in product(range(3), BACKENDS, FAULTS)]
)
def test_every_call_works_again_soon_after_a_fault(backend, fault, seed):
    assert find_failures(backend, fault, seed) == {}
