"""Starts the machine of an object whose records have hooks."""

from typing import Any

from consensual.objects.machine import SET_INITIAL_STATE, ObjectMachine
from consensual.raft.core.versions import Program
from tests.support.objects.machines import apply


def start(state: object, protocol: int, initial: Any = None) -> ObjectMachine:
    machine = ObjectMachine(state)
    machine.use(None if protocol == 1 else Program(protocol, machine.shape))
    apply(machine, SET_INITIAL_STATE, initial or machine.initial)
    return machine
