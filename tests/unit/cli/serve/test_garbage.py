"""`serve` keeps the pauses of the garbage collector short while a store grows."""

from itertools import count

import pytest

from consensual.cli.serve.garbage import THAW_INTERVAL, PauseLimit


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    calls = []
    monkeypatch.setattr('gc.freeze', lambda: calls.append('freeze'))
    monkeypatch.setattr('gc.unfreeze', lambda: calls.append('thaw'))
    return calls


def collect(*, seconds: float, generation: int, times: int = 1) -> None:
    limit = PauseLimit(count(step=seconds).__next__)
    for phase in ['start', 'stop'] * times:
        limit(phase, {'generation': generation})


@pytest.mark.parametrize(
    ('seconds', 'generation', 'expected'), [(0.06, 2, ['freeze']), (0.04, 2, []), (0.06, 1, [])]
)
def test_only_a_slow_full_collection_freezes_its_survivors(calls, seconds, generation, expected):
    collect(seconds=seconds, generation=generation)
    assert calls == expected


def test_frozen_objects_are_thawed_now_and_then_so_that_no_cycle_leaks(calls):
    collect(seconds=1, generation=2, times=THAW_INTERVAL + 1)
    assert calls == ['freeze'] * (THAW_INTERVAL - 1) + ['thaw', 'freeze']
