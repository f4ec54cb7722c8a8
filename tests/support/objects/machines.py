"""Runs the state machine of an object without a node."""

from typing import Any

import msgspec

from consensual.objects.machine import SET_INITIAL_STATE, ObjectMachine


def apply(machine: ObjectMachine, action: str, parameters: Any) -> Any:
    """Apply a command as a node does."""
    processor: Any = machine.processors[action]
    return processor(processor.decode(msgspec.json.encode(parameters)))


def started(state: object) -> ObjectMachine:
    """Return the state machine of an object, with its initial state applied."""
    machine = ObjectMachine(state)
    apply(machine, SET_INITIAL_STATE, machine.initial)
    return machine
