"""Random faults make no difference between the checksums of outcomes; see `divergence`."""

import itertools
from typing import Any

import pytest

from consensual.raft.driver.apply.checksums import Interval, OutcomeChecksums
from consensual.raft.driver.checks import divergence
from tests.soak.cluster import Store, draw_plan, run_plan

Patch = pytest.MonkeyPatch


@pytest.fixture(name='differing')
def make_differing(monkeypatch: Patch) -> list[list[str]]:
    """Return a list that gets the result of each comparison."""
    found: list[list[str]] = []
    original = OutcomeChecksums.compare

    def compare(checksums: OutcomeChecksums, other: Interval) -> list[str]:
        found.append(original(checksums, other))
        return found[-1]

    monkeypatch.setattr(OutcomeChecksums, 'compare', compare)
    monkeypatch.setattr(divergence, 'INTERVAL', 0.3)  # many comparisons in little time
    return found


@pytest.mark.parametrize(
    'seed', [1, *(pytest.param(seed, marks=pytest.mark.more) for seed in (0, *range(2, 8)))]
)
def test_faults_raise_no_alarm(seed: int, differing: list[list[str]]) -> None:
    report = run_plan(draw_plan(seed, 3.0, has_stress=False))
    assert report.broken == []
    assert differing
    assert not any(differing)


def test_result_that_differs_is_found(differing: list[list[str]], monkeypatch: Patch) -> None:
    """Otherwise, the other test would prove nothing."""
    numbers = itertools.count()

    def put(_store: Store, _parameters: list[Any]) -> int:
        return next(numbers)

    monkeypatch.setattr(Store, '_put', put)
    run_plan(draw_plan(0, 1.0, has_stress=False))
    assert ['put'] in differing
