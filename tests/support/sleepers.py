"""Finds a forgotten wake: work that waits for a sleeping component, or for an idle leader."""

from collections.abc import Iterator
from contextlib import contextmanager
from types import MethodType
from typing import Any, cast
from unittest.mock import patch

from consensual.raft.core import membership
from consensual.raft.core.effects import Effects
from consensual.raft.core.raft import Raft
from consensual.raft.core.roles import Leader
from consensual.raft.core.state import State
from consensual.raft.driver.apply.component import IDLE, Hook


class ForgottenWakeError(AssertionError):
    """Something was asleep although it had work."""


@contextmanager
def checking_sleepers() -> Iterator[None]:
    """Call all that sleeps as if it were awake, and raise at the end if any of it had work.

    The error is not raised at once, because it would only stop one node, like an injected fault.
    """
    run, take_effects = Hook.run, Raft.take_effects
    found: set[str] = set()

    def check_and_run(hook: Hook[Any], *arguments: Any) -> None:
        for method in hook.methods:
            if method in hook.asleep and method(*arguments) is not IDLE:
                owner = cast('MethodType', method).__self__
                found.add(f'{type(owner).__name__}.{method.__name__}')
        run(hook, *arguments)

    def check_and_take_effects(raft: Raft, now: float) -> Effects:
        leader = raft.state.role
        if isinstance(leader, Leader) and not leader.has_changes and _advances(raft.state, leader):
            found.add('membership.advance_change')
        return take_effects(raft, now)

    with (
        patch.object(Hook, 'run', check_and_run),
        patch.object(Raft, 'take_effects', check_and_take_effects),
    ):
        yield
    if found:
        raise ForgottenWakeError(f'these had work while they slept: {", ".join(sorted(found))}')


def _advances(state: State, leader: Leader) -> bool:
    """Run `advance_change`, and return whether it has done anything, or has anything to do."""
    before = state.log.last_index, len(leader.peers)
    leader.has_changes = True
    membership.advance_change(state, leader)
    return leader.has_changes or (state.log.last_index, len(leader.peers)) != before
