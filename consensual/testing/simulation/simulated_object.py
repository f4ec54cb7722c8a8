"""`SimulatedObject`: runs a replicated object as the state machine of a simulated node.

A *replicated object* has methods that are decorated with `@command` or `@query`, or it has *parts*:
attributes with such methods. As in a `Cluster`, calls of these methods go through the node.
"""

from collections.abc import Callable, Coroutine, Generator, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

import msgspec

from consensual._handles.locks.strategy import PREFIX
from consensual._handles.methods import ClusterHandle
from consensual._parts import has_methods
from consensual.machines import Lock
from consensual.objects.backend import NodeBackend
from consensual.objects.decimal_context import describe_context
from consensual.objects.machine import MethodMachine
from consensual.objects.methods import Method
from consensual.raft import Node
from consensual.raft.calls.waiting import CONDITIONAL
from consensual.raft.chunks import Divided
from consensual.raft.handlers import handler_of
from consensual.raft.records import Program

if TYPE_CHECKING:
    from consensual.testing.simulation.environment import Environment
    from consensual.testing.simulation.node import SimulatedNode

_contexts: WeakKeyDictionary['Environment', str] = WeakKeyDictionary()
"""The `decimal` context of each simulation: that at the start of its first node, as in a log."""


def is_replicated_object(made: object) -> bool:
    """Return whether the result of a test's `make_machine` is to be run as a replicated object.

    True for an object with decorated methods, and for anything else that is not a state machine or
    a dict of handlers. If the decorators were forgotten, `SimulatedObject` raises a clear error.
    """
    return has_methods(type(made)) or not (isinstance(made, Mapping) or hasattr(made, 'processors'))


def plain_machine(made: Any, initial_state: Any) -> Any:
    """Return a state machine that is not connected to a node.

    made: what the test's `make_machine` returned.
    initial_state: see `Environment`.
    """
    return object_machine(made, initial_state) if is_replicated_object(made) else made


def object_machine(instance: object, initial_state: Any = None) -> MethodMachine:
    """Return the state machine of an object, as in a cluster whose nodes all have this version."""
    machine = MethodMachine(instance)
    if initial_state is not None:
        machine.begin_with(initial_state)
    machine.use(Program(shape=machine.shape, environment=describe_context()))
    return machine


class UnpreparedBackend(NodeBackend):
    """The backend of a node whose object has its initial state from the start."""

    def __init__(self, node: Node, timeout: float) -> None:
        self.node, self.timeout = node, timeout
        self.conditions, self.leases = node.conditions, node.lease_holder

    async def prepare(self, name: str) -> None:
        """Do nothing."""


class SimulatedObject(MethodMachine):
    """State machine of a replicated object, from one start of a simulated node to its crash.

    All nodes start with the state of the first object that was created, as in a `Cluster`.

    instance: the object, whose methods can be called while the node runs.
    locks: the state machine behind `SimulatedCluster.lock`. Its commands start with `PREFIX`.
    """

    def __init__(self, instance: object, node: 'SimulatedNode', world: 'Environment') -> None:
        super().__init__(instance)
        self.instance = instance
        self.locks = Lock(prefix=PREFIX)
        for action, function in self.locks.processors.items():
            self.processors[PREFIX + action] = function
        self.queries |= {PREFIX + name: query for name, query in self.locks.queries.items()}
        self._node = node
        self._timeout = world.timeout
        if world.initial_state is None:
            world.initial_state = self.initial
        environment = _contexts.setdefault(world, describe_context())
        self._program = Program(shape=self.shape, environment=environment)
        self.begin_with(world.initial_state)
        for part in self.parts:
            part.connect(self)
        # A simulated node does not `complete` the arguments of a command. So the hooks of their
        # classes have not run yet, and each node must decode them, and not only restore them.
        for action, method in self._commands.items():
            handler = handler_of(self.processors[action])
            self.processors[action] = replace(handler, decode=method.packer.decode)

    def view(self) -> Any:
        """Return the state for a snapshot: the object's, and that of the locks if they are used."""
        state, locks = super().view(), self.locks.snapshot()
        if not any(locks.values()):  # not only their time: it is 0 at the start of a simulation
            return state
        return Divided({'object': state, PREFIX: locks})

    def restore_in_steps(self, value: Any) -> Generator[None, None, None]:
        """Replace the state by that of a snapshot."""
        locks = None
        if isinstance(value, dict) and PREFIX in value:
            value, locks = value['object'], value[PREFIX]
        yield from super().restore_in_steps(value)
        self.locks.reset()
        if locks is not None:
            self.locks.restore(locks)

    def reset(self) -> None:
        """Return to the initial state. Snapshots are those of a cluster with this version."""
        super().reset()
        self.use(self._program)
        self.locks.reset()

    def disconnect(self) -> None:
        """End the connection of the object's methods to the node, which has crashed."""
        for part in self.parts:
            part.disconnect()

    @property
    def handle(self) -> ClusterHandle:
        """The stand-in for the `Cluster`; see `Caller`."""
        return self._node.cluster

    def call(
        self, action: str, method: Method, packed: Any, timeout: float | None = None
    ) -> Coroutine[Any, Any, Any]:
        """Run a decorated method through the node, and record it in the simulation's history.

        See `Caller` for the parameters. Each attempt of a conditional command is recorded.
        """
        coroutine = self._call(action, method, packed, timeout)
        # `SimulatedNode.call` shows the name in messages.
        coroutine.__name__ = action  # type: ignore[attr-defined]
        return coroutine

    async def _call(self, action: str, method: Method, packed: Any, timeout: float | None) -> Any:
        node = self._node
        if method.when is not None:
            text = bytes(packed).decode()
            send = partial(self._submit, node.execute, action=action + CONDITIONAL, packed=packed)
            group = method.condition_key(text)
            call = node.node.conditions.execute(action, text, send, timeout, group, self._timeout)
        else:
            submit = node.execute if method.is_command else node.query
            call = self._submit(submit, timeout, action, packed)
        return method.unpack_result(await call)

    async def _submit(
        self, submit: Callable[..., Any], timeout: float | None, action: str, packed: Any
    ) -> Any:
        arguments = msgspec.json.decode(packed)
        seconds = self._timeout if timeout is None else timeout
        return await submit(
            action, arguments, request=(action, *arguments.values()), timeout=seconds
        )
