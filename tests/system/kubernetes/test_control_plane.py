"""Kubernetes keeps its state in three nodes, and the checks of that run can fail."""

from pathlib import Path

import pytest

from tests.system.kubernetes.control_plane import missing_programs
from tests.system.kubernetes.experiment import run
from tests.system.kubernetes.judge import Event, has_levelled_off, judge_events, judge_revisions

A, B = Event(2, 'a'), Event(3, 'b')


@pytest.mark.long
@pytest.mark.skipif(bool(missing_programs()), reason='Kubernetes or etcdctl is not installed')
def test_control_plane_works_while_leaders_of_the_store_are_killed(tmp_path: Path) -> None:
    """This takes 30 minutes. In a shorter run, the memory of the nodes would still grow."""
    assert run(tmp_path, minutes=30, kill_every=120, show=print) == []


def test_change_whose_request_failed_may_be_reported_or_not() -> None:
    assert judge_events([A, B], ['a'], ['b']) == judge_events([A], ['a'], ['b']) == []


@pytest.mark.parametrize(
    ('events', 'problem'),
    [
        ([A], 'lost: b'),
        ([A, B, Event(4, 'b')], 'repeated: b'),
        ([A, B, Event(4, 'c')], 'never made: c'),
        ([B, A], f'out of order: {A} after {B}'),
    ],
)
def test_wrong_events_are_found(events: list[Event], problem: str) -> None:
    assert judge_events(events, ['a', 'b'], []) == [problem]


def test_gap_and_repetition_among_revisions_are_found() -> None:
    assert judge_revisions([(2, 'a'), (2, 'b'), (3, 'a')]) == []
    assert judge_revisions([(2, 'a'), (4, 'a')]) == ['revision 4 follows 2']
    assert judge_revisions([(2, 'a'), (2, 'a')]) == ["repeated: (2, 'a')"]


def test_memory_that_keeps_growing_is_found() -> None:
    assert has_levelled_off([50, 90, 100, 101, 99, 102])
    assert not has_levelled_off([50, 70, 90, 110, 130, 150])
