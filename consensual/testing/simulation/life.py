"""`Life`: one run of a simulated node's process, from its start to a crash."""

from dataclasses import dataclass, field
from typing import Any

from consensual.raft import Node
from consensual.testing.invariants.checker import NodeChecker
from consensual.testing.simulation.call import Call
from consensual.testing.simulation.instrumented_machine import InstrumentedMachine
from consensual.testing.simulation.process import Process
from consensual.testing.simulation.simulated_object import SimulatedObject


@dataclass(slots=True, eq=False)
class Life:
    """Everything that a crash destroys: the node, its process, its state machine, open calls."""

    node: Node
    process: Process
    machine: InstrumentedMachine
    checker: NodeChecker
    # An ordered set: the calls that have not ended yet, in the order in which they began.
    calls: dict[Call[Any], None] = field(default_factory=dict)
    paused_until: float = 0.0  # the virtual time at which `SimulatedNode.pause` ends

    @property
    def made(self) -> Any:
        """What the test's `make_machine` returned: a state machine, or a replicated object."""
        machine = self.machine.machine
        return machine.instance if isinstance(machine, SimulatedObject) else machine

    def end(self) -> None:
        """Kill the process, and end all open calls."""

        def end_calls() -> None:
            self.machine.abandon()
            for call in [*self.calls]:  # a copy, because each call that ends is removed
                call.end_by_crash()

        if isinstance(self.machine.machine, SimulatedObject):
            self.machine.machine.disconnect()
        self.process.kill(end_calls)


def description_of(context: dict[str, Any]) -> str:
    """Describe an unhandled exception, from the `context` of asyncio's exception handler.

    The task is left out, because its text has memory addresses, which differ from run to run.
    """
    return f'unhandled exception {context.get("exception")!r}: {context.get("message")}'
