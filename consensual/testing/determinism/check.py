"""`check_commands`: finds commands that do not do the same on every replica of an object."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from inspect import iscoroutine
from operator import attrgetter
from typing import Any, TypeVar

from consensual.objects.machine import MethodMachine
from consensual.objects.methods import Method
from consensual.raft import Context
from consensual.testing.determinism import definitions
from consensual.testing.determinism.comparison import find_difference
from consensual.testing.determinism.process import Call, Request, apply
from consensual.testing.simulation.simulated_object import object_machine

State = TypeVar('State')


class CopiesDiffer(AssertionError):
    """A command does not do the same on every node, or after a restart: the replicas differ."""

    __module__ = 'consensual.testing'


def check_commands(
    make_object: Callable[[], State], calls: Iterable[Sequence[Any] | Callable[[State], Any]]
) -> None:
    """Check that the commands of a replicated object do the same on each node, and after a restart.

    The calls are made on two replicas of the object. The first one never stops. The second is
    restored from a snapshot after each call, in a process that seems to run on another host, 20
    years later. Then both replicas get all calls again, to show what the first ones have left in
    variables and caches outside of the state.

    make_object: returns the object that is passed to `Cluster`, such as its class.
    calls: the calls of commands and queries, in order. Each is the name of a method with its
        arguments, as in `('add', 40)`, or a function that gets the object and calls a method.

    Raises `CopiesDiffer`, which names the difference, and usually the reason. Raises `ValueError`
    if another process cannot import the class, and the errors of `Cluster` for an invalid object.
    """
    __tracebackhide__ = True  # so that pytest shows the test
    if definitions.is_other_process:
        raise definitions.ReachedCheckError
    made = make_object()
    machine = object_machine(made)
    machine.check_initial_state()  # a `Cluster` only warns, so no later call would show it
    initial = machine.initial
    caller = _Caller(machine)
    for part in machine.parts:
        part.connect(caller)
    try:
        for call in calls:
            _make(made, call)
    finally:
        for part in machine.parts:
            part.disconnect()
    make = make_object if isinstance(make_object, type) else partial(_same, make_object())
    twice = [
        call._replace(context=_context_of(index)) for index, call in enumerate(caller.calls * 2, 1)
    ]
    difference = find_difference(Request(definitions.dumps(make), initial, twice))
    if difference is not None:
        raise CopiesDiffer(difference)


def _context_of(index: int) -> Context:
    """Return the context of a call: term 1, and one call every 0.1 s."""
    return Context(index, 1, index / 10)


def _same(value: State) -> State:
    return value


def _make(made: Any, call: Sequence[Any] | Callable[[Any], Any]) -> None:
    """Make one of the calls that are passed to `check_commands`."""
    if callable(call):
        coroutine = call(made)
    else:
        name, *arguments = (call,) if isinstance(call, str) else call
        coroutine = attrgetter(name)(made)(*arguments)
    if not iscoroutine(coroutine):
        raise TypeError(f'{call!r} calls no command or query: decorate its method with one of them')
    # `_Caller` applies the call at once, so the coroutine must end at its first step.
    with suppress(StopIteration):
        coroutine.send(None)
        coroutine.close()
        raise TypeError(f'{call!r} can wait only for one command or query of the object')


class _Caller:
    """Records the calls of commands and queries for the other processes; see `parts.Caller`.

    It also applies them in this process, so that debuggers and coverage tools see the methods run.
    """

    def __init__(self, machine: MethodMachine) -> None:
        self.calls: list[Call] = []
        self._machine = machine

    async def call(self, action: str, method: Method, packed: Any) -> None:
        """Apply a command or query. Its result and errors are compared later."""
        text = bytes(packed).decode()
        if method.is_command:
            text = method.packer.complete(text)  # as the node that sends it does
        call = Call(action, text, _context_of(len(self.calls) + 1), not method.is_command)
        self.calls.append(call)
        await apply(self._machine, call)
