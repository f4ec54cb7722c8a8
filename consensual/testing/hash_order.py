"""Finds commands whose effect depends on the process, for example on the order of a set.

Python hashes strings with a random seed for each process, so real nodes iterate over equal sets in
different orders. A simulation cannot show that, because all its nodes are in one process. So this
module applies the commands again in two other processes, and compares the effects; see `copies`.

The pytest plugin runs this check after a test, but only if the test has applied new actions or many
more commands than the tests before it. An *action* is the name of a command.
"""

from collections.abc import Callable, Mapping
from typing import Any, Optional

from consensual.raft import Context
from consensual.testing.copies import comparison, definitions
from consensual.testing.copies.process import Call
from consensual.testing.invariants.records import Applied, CommandKey

MOST_COMMANDS = 1000
"""At most this number of commands of a simulation are applied again."""

_waiting: dict[bytes, list[CommandKey]] = {}
"""The commands to check next. The key is the pickled function that creates the state machine."""

_checked: dict[bytes, list[CommandKey]] = {}
"""The commands that were checked, in the same form."""

_initial_states: dict[bytes, Any] = {}
"""The `Environment.initial_state` of the latest simulation, with the same keys."""


def remember(
    make_machine: Callable[[], Any], applied: Mapping[int, Applied], initial_state: Any = None
) -> None:
    """Keep the commands of a simulation for `find_difference`, unless similar ones were checked.

    applied: the commands by their index.
    initial_state: see `Environment`.
    """
    try:
        factory = definitions.dumps(make_machine)
    except Exception:  # noqa: BLE001 - such as a lambda, which another process cannot import
        return
    _initial_states[factory] = initial_state
    commands = [applied[index].key for index in sorted(applied)][:MOST_COMMANDS]
    checked, waiting = _checked.get(factory, []), _waiting.get(factory, [])
    actions, waiting_actions, checked_actions = map(_actions_of, (commands, waiting, checked))
    if actions - waiting_actions - checked_actions:  # there is a new action
        _waiting[factory] = waiting + commands  # any sequence of commands is valid
    elif len(commands) > max(len(waiting), 2 * len(checked)):
        # The longer list replaces the waiting one, unless an action would then go unchecked.
        _waiting[factory] = commands if waiting_actions <= actions else waiting + commands


def _actions_of(commands: list[CommandKey]) -> set[str]:
    return {action for action, _ in commands}


def find_difference() -> Optional[str]:
    """Apply the commands of `remember` in other processes; return the first difference, or None."""
    while _waiting:
        factory, commands = _waiting.popitem()
        calls = [  # with an invented context: term 1, and one command every 0.1 s
            Call(*command, Context(index, 1, index / 10))
            for index, command in enumerate(commands, 1)
        ]
        try:
            difference = comparison.find_difference(factory, _initial_states[factory], calls)
        except ValueError:  # the other process cannot import the state machine
            continue
        if difference is not None:
            return difference
        _checked.setdefault(factory, []).extend(commands)
    return None
