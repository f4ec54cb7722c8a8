"""The judge of the experiment finds lost rows, duplicates, and two primaries at one time."""

from collections import Counter

from tests.system.postgresql.judge import Accepted, errors_of

BEFORE = [Accepted(1, 'a', 1, 0.0, 0.1), Accepted(2, 'a', 1, 0.2, 0.3)]
AFTER = [Accepted(3, 'b', 2, 5.0, 5.1), Accepted(4, 'b', 2, 5.2, 5.3)]
ALL = Counter([1, 2, 3, 4])


def test_failover_without_loss_has_no_errors() -> None:
    assert [*errors_of(BEFORE + AFTER, ALL)] == []


def test_row_of_an_unknown_outcome_may_be_stored() -> None:
    assert [*errors_of(BEFORE + AFTER, ALL + Counter([5]))] == []


def test_lost_row_is_found() -> None:
    assert [*errors_of(BEFORE + AFTER, ALL - Counter([2]))] == [
        '1 acknowledged inserts are lost: 2 by a'
    ]


def test_duplicate_row_is_found() -> None:
    assert [*errors_of(BEFORE + AFTER, ALL + Counter([3]))] == [
        '1 numbers are stored more than once: [3]'
    ]


def test_old_primary_that_acknowledges_after_the_new_one_is_found() -> None:
    returned = Accepted(5, 'a', 1, 5.15, 5.2)
    assert [*errors_of([*BEFORE, *AFTER, returned], ALL + Counter([5]))] == [
        'a (timeline 1) acknowledged 1 inserts that were sent after b (timeline 2) had '
        'acknowledged one: 5 by a'
    ]


def test_late_answer_of_an_old_primary_is_allowed() -> None:
    """The insert took effect before the failover. The host was paused before it could answer."""
    pending = Accepted(5, 'a', 1, 0.4, 9.0)
    assert [*errors_of([*BEFORE, *AFTER, pending], ALL + Counter([5]))] == []


def test_two_primaries_on_one_timeline_are_found() -> None:
    other = Accepted(5, 'c', 2, 9.0, 9.1)
    assert [*errors_of([*BEFORE, *AFTER, other], ALL + Counter([5]))] == [
        'b and c both wrote timeline 2'
    ]
