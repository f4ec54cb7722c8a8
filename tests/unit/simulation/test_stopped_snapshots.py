"""A node that stops just after it has begun a snapshot logs no error that is never retrieved."""

from tests.soak.cluster import draw_plan, run_plan


def test_snapshot_that_waits_for_the_end_of_a_batch_ends_quietly() -> None:
    """With this seed, n1 cancels the task of the snapshot before its first step, after 3.6 s."""
    assert run_plan(draw_plan(55032, 8.0, has_stress=False)).broken == []
