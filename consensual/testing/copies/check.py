"""`check_commands`: finds commands that do not do the same on every copy of an object."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from inspect import iscoroutine
from operator import attrgetter
from typing import Any, TypeVar

import msgspec
from msgspec import inspect

from consensual.objects.machine import MethodMachine
from consensual.objects.methods import Method
from consensual.raft import Context
from consensual.raft.driver.processors import text_for_log
from consensual.testing.copies import definitions
from consensual.testing.copies.comparison import find_difference
from consensual.testing.copies.process import Call, apply
from consensual.testing.simulation.simulated_object import check_parts

State = TypeVar('State')


class CopiesDiffer(AssertionError):
    """A command does not do the same on every node, or after a restart."""


def check_commands(
    make_object: Callable[[], State], calls: Iterable[Sequence[Any] | Callable[[State], Any]]
) -> None:
    """Check that the commands of a replicated object do the same on each node, and after a restart.

    The calls are made on two copies of the object. The first copy never stops. The second is
    restored from a snapshot after each call, in a process that seems to run on another host, 20
    years later. Then both copies get all calls again, without the arguments and fields whose
    default is made by a function: a client can leave those out.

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
    check_parts(made)
    machine = MethodMachine(made)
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
    difference = find_difference(
        definitions.dumps(make), initial, caller.calls + caller.repeated_calls()
    )
    if difference is not None:
        raise CopiesDiffer(difference)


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
        raise TypeError(f'{call!r} calls no command or query: mark its method with one of them')
    # `_Caller` applies the call at once, so the coroutine must end at its first step.
    with suppress(StopIteration):
        coroutine.send(None)
        coroutine.close()
        raise TypeError(f'{call!r} can wait only for one command or query of the object')


class _Caller:
    """Records the calls of commands and queries for the other processes; see `methods.Caller`.

    It also applies them in this process, so that debuggers and coverage tools see the methods run.
    """

    def __init__(self, machine: MethodMachine) -> None:
        self.calls: list[Call] = []
        self._machine = machine

    async def call(self, action: str, method: Method, packed: Any) -> None:
        """Apply a command or query. Its result and errors are compared later."""
        index = len(self.calls) + 1
        call = Call(
            action, bytes(packed).decode(), Context(index, 1, index / 10), not method.is_command
        )
        self.calls.append(call)
        await apply(self._machine, call)

    def repeated_calls(self) -> list[Call]:
        """Return the calls once more, as a client may shorten them; see `_without_defaults`."""
        methods = {
            name: each for part in self._machine.parts for name, each in part.methods.items()
        }
        repeated = []
        for call in self.calls:
            index, text = call.context.index + len(self.calls), call.arguments
            if not call.is_query:
                type_ = inspect.type_info(methods[call.name].packer.type)
                shortened = _without_defaults(type_, msgspec.json.decode(text))
                text = text_for_log(
                    call.name,
                    msgspec.json.encode(shortened).decode(),
                    self._machine.processors[call.name],
                )
            repeated.append(
                call._replace(
                    arguments=text,
                    context=Context(index, 1, index / 10),
                    is_shortened=text != call.arguments,
                )
            )
        return repeated


def _without_defaults(type_: Any, value: Any) -> Any:
    """Return a JSON value without the fields whose default is made by a function, at any depth.

    type_: the type of the value, from `msgspec.inspect.type_info`.
    """
    if isinstance(type_, inspect.UnionType):
        records = [each for each in type_.types if hasattr(each, 'fields')]
        type_ = records[0] if len(records) == 1 else type_
    if isinstance(value, list) and hasattr(type_, 'item_type'):
        return [_without_defaults(type_.item_type, item) for item in value]
    if isinstance(value, dict) and isinstance(type_, inspect.DictType):
        return {key: _without_defaults(type_.value_type, item) for key, item in value.items()}
    if isinstance(value, dict) and hasattr(type_, 'fields'):
        fields = {field.encode_name: field for field in type_.fields}
        return {
            name: _without_defaults(fields[name].type, item) if name in fields else item
            for name, item in value.items()
            if name not in fields or fields[name].default_factory is msgspec.NODEFAULT
        }
    return value
