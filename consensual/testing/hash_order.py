"""Finds commands whose effect depends on the process, for example on the order of a set.

Python hashes strings with a random seed for each process, so real nodes iterate over equal sets in
different orders. A simulation cannot show that, because all its nodes are in one process. So this
module applies the commands again in two other processes, and compares the effects; see
`determinism`.

With `--consensual-check-commands`, the pytest plugin calls `find_difference` after each test. Only
simulations with new command names, or with many more commands than those before, are checked.
"""

from collections.abc import Callable, Mapping
from typing import Any

from consensual.raft import Context
from consensual.testing.determinism import comparison, definitions
from consensual.testing.determinism.process import Call, Request
from consensual.testing.invariants.records import Applied

MOST_COMMANDS = 1000
"""At most this number of commands of a simulation are applied again."""

_waiting: list[Request] = []
"""The simulations to check next. Their logs are never joined: no caller has written such a log."""

_covered: dict[bytes, tuple[frozenset[str], int]] = {}
"""By `Request.make`: the command names of the simulations that were kept, and their longest log."""


def remember(
    make_machine: Callable[[], Any], applied: Mapping[int, Applied], initial_state: Any = None
) -> None:
    """Keep the commands of a simulation for `find_difference`, unless similar ones were kept.

    applied: the commands by their index.
    initial_state: see `Environment`.
    """
    try:
        make = definitions.dumps(make_machine)
    except Exception:  # noqa: BLE001 - such as a lambda, which another process cannot import
        return
    calls = [
        Call(*applied[index].key, Context(index, applied[index].term, applied[index].time))
        for index in sorted(applied)[:MOST_COMMANDS]
    ]
    names = {call.name for call in calls}
    covered, length = _covered.get(make, (frozenset(), 0))
    if names - covered or len(calls) > 2 * length:
        _waiting.append(Request(make, initial_state, calls))
        _covered[make] = covered | names, max(length, len(calls))


def find_difference() -> str | None:
    """Apply the commands of `remember` in other processes; return the first difference, or None."""
    requests = [*_waiting]
    _waiting[:] = []
    for number, request in enumerate(requests):
        try:
            difference = comparison.find_difference(request)
        except ValueError:  # the other process cannot import the state machine
            continue
        if difference is not None:
            for unproven in requests[number:]:  # so that later tests of them are checked again
                _covered.pop(unproven.make, None)
            return difference
    return None
