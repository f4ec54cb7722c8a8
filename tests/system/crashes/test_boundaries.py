"""A node may crash at any of its writes, in any role, and no acknowledged command is lost."""

from collections import Counter
from collections.abc import Callable
from functools import cache
from typing import Any

import pytest

from consensual.raft.core import joint, sessions
from tests.system.crashes.boundaries import NAMES, ROLES, all_modes, crash_at_every_write
from tests.system.crashes.story import Story

Patch = pytest.MonkeyPatch

crashes_of = cache(crash_at_every_write)


def test_story_includes_a_restart_and_transferred_snapshots() -> None:
    """n2 restores its own snapshot after a restart.

    n3 gets one from the leader after it lost its disk, and n4 when it is attached.
    """
    story = Story()
    story.play()
    assert [node.lives for node in story.simulation] == [1, 2, 2, 1]
    assert story.restored == ['n2', 'n3', 'n4']
    assert story.acknowledged == [*range(1, story.submitted + 1)]


@pytest.mark.more
@pytest.mark.parametrize('name', NAMES)
def test_crash_at_any_write_loses_nothing(name: str) -> None:
    """The invariants of Raft are checked, too."""
    assert all(crashes_of(name).writes.values())


@pytest.mark.more
def test_crashes_cover_every_role_of_a_node() -> None:
    """There are at least 80 writes, and at least two ways to crash at each of them."""
    results = [crashes_of(name) for name in NAMES]
    roles: Counter[str] = sum((each.roles for each in results), Counter())
    assert {*roles} == ROLES
    assert sum(roles.values()) == sum(sum(each.writes.values()) for each in results) >= 80
    assert sum(each.runs for each in results) >= 2 * sum(roles.values())


@pytest.mark.long
@pytest.mark.parametrize('name', NAMES)
def test_crash_at_any_write_in_any_mode_loses_nothing(name: str) -> None:
    """The write is lost or durable, its messages are sent or lost, the downtime is short or not."""
    assert crash_at_every_write(name, all_modes).runs >= 100


# The tests above can fail: they find errors that cause no failure in a run without a crash.


def forgets_applied_commands(patch: Patch) -> None:
    """A command that is sent again after the crash of the leader is applied twice."""
    original = sessions.Sessions.find

    def find(self: Any, command: Any) -> Any:
        session = original(self, command)
        if session is not None:
            session.outcomes.clear()
        return session

    patch.setattr(sessions.Sessions, 'find', find)


def new_leader_does_not_leave_the_joint_configuration(patch: Patch) -> None:
    """If the leader crashes during a membership change, its successor does not complete it."""
    original = joint.leave_joint

    def leave_joint(state: Any, leader: Any) -> None:
        if state.latest_configuration.index > leader.first_index:
            original(state, leader)

    patch.setattr(joint, 'leave_joint', leave_joint)


@pytest.mark.more
@pytest.mark.parametrize(
    'mutant', [forgets_applied_commands, new_leader_does_not_leave_the_joint_configuration]
)
def test_mutant_is_found_only_with_a_crash(
    mutant: Callable[[Patch], None], monkeypatch: Patch
) -> None:
    mutant(monkeypatch)
    Story().play()
    with pytest.raises(AssertionError) as caught:
        crash_at_every_write('n1')
    assert 'to repeat this run' in '\n'.join(caught.value.__notes__)
