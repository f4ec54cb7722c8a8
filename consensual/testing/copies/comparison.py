"""Compares what commands do in two processes: on this host, and as if on another one."""

from collections.abc import Iterable
from typing import Any, Optional

import msgspec

from consensual.raft.errors import WaitingInsideProcessor
from consensual.testing.copies.another_host import DIFFERENCES
from consensual.testing.copies.hosts import Host
from consensual.testing.copies.process import Call, Request, Step
from consensual.testing.copies.reasons import TASK, Reasons

MOST_SLEEP = 0.1
"""A call is reported if it spends this many seconds in `time.sleep`: the default heartbeat."""

_one = Host(1)
_other = Host(2, 'another host')


def find_difference(request: Request) -> Optional[str]:
    """Return the first difference between the copies of an object, and its reason; None if equal.

    Raises `ValueError` if another process cannot apply the calls, for example because it cannot
    import the class.
    """
    _one.begin(request)
    _other.begin(request._replace(restarts=True, differences=frozenset(DIFFERENCES)))
    one, other = _one.end(), _other.end()
    if error := one.error or other.error:
        raise ValueError(f'the commands cannot be applied in another process: {error}')
    before = one.initial
    steps = zip(request.calls, one.steps, other.steps, strict=False)
    for count, (call, first, second) in enumerate(steps, 1):
        so_far = request._replace(calls=request.calls[:count])
        reasons = Reasons(_one, _other, so_far, before, first)
        if problem := _find_problem(call, reasons, before, first, second):
            return f'{call.name}({call.arguments}) {problem}'
        before = first.state
    if one.is_changed_later:
        return f'the object has changed after a command had returned. {TASK}'
    return None


def _find_problem(call: Call, reasons: Reasons, before: Any, first: Step, second: Step) -> str:
    """Return what is wrong with a call, as the rest of a sentence; '' if nothing is.

    before: the state before the call.
    first, second: what the call did on the copy that never stops, and on the restarted copy.
    """
    if first.problem:
        return f'gives the object a state that a copy would not have: {first.problem}'
    if first.outcome == WaitingInsideProcessor.__name__ and first.has_raised:
        return (
            'calls another command or query, which goes through the cluster: move the code that '
            'both need to a method without a mark'
        )
    if call.is_query and not _are_equal(before, first.state):
        place, *values = _first_difference(before, first.state)
        return (
            f'is a query, but has changed {place} from {values[0]} to {values[1]}. That happens on '
            'one node only, so only commands may change the object'
        )
    # A query may differ between nodes: it may read its node's clock, for example. So report it only
    # if it needs data that snapshots lack.
    if first.effect != second.effect and (not call.is_query or reasons.is_lost_in_copy()):
        return f'does not do the same on every node: {_describe(first, second)}. {reasons.find()}'
    if second.sleep >= MOST_SLEEP:
        return (
            f'sleeps for {second.sleep:.3g} s. Meanwhile, the node does nothing else, and a signal '
            'can end the command half-way: let the caller wait instead'
        )
    return ''


def _are_equal(one: Any, other: Any) -> bool:
    """Return whether two JSON values are equal, also in the order of dicts."""
    return msgspec.json.encode(one) == msgspec.json.encode(other)


def _describe(first: Step, second: Step) -> str:
    """Return how the effects of one call differ on two nodes, as part of a sentence."""
    if first.has_raised or second.has_raised:
        outcomes = [
            f'raises {step.outcome}' if step.has_raised else f'returns {step.outcome!r:.200}'
            for step in (first, second)
        ]
        if outcomes[0] != outcomes[1]:
            return f'it {outcomes[0]} on one, and {outcomes[1]} on another'
    if second.problem:
        return f'a copy of the object would differ on another: {second.problem}'
    if not _are_equal(first.state, second.state):
        place, *values = _first_difference(first.state, second.state)
        return f'afterwards, {place} is {values[0]} on one, and {values[1]} on another'
    return f'it returns {first.outcome!r:.200} on one, and {second.outcome!r:.200} on another'


def _first_difference(one: Any, other: Any, place: str = '') -> tuple[str, str, str]:
    """Return the first place where two states differ, and the values there as short texts."""
    pairs: Iterable[tuple[Any, Any, Any]] = ()
    if isinstance(one, dict) and isinstance(other, dict) and [*one] == [*other]:
        pairs = ((key, value, other[key]) for key, value in one.items())
    elif isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        pairs = ((index, *pair) for index, pair in enumerate(zip(one, other, strict=True)))
    for key, value, other_value in pairs:
        if not _are_equal(value, other_value):
            part = f'{place}[{key!r}]' if place else str(key)
            return _first_difference(value, other_value, part)
    return place or 'the state', f'{one!r:.200}', f'{other!r:.200}'
