"""A class in several versions, and simulated clusters on which they are deployed."""

from contextlib import contextmanager
from dataclasses import dataclass, field

from consensual import command, context
from consensual.testing import Simulation

HEARTBEAT = 0.4
STOP_TIME = 2 * 5 * HEARTBEAT


def bank(fee=1, *, error=None, reply='ok'):
    @dataclass
    class Bank:
        fees: int = 0
        notes: list[str] = field(default_factory=list)

        @command
        def pay(self) -> str:
            if error is not None:
                raise error
            self.fees += 10 if 'dear' in context().changes else fee
            return reply

        @command
        def note(self, kibibytes: int) -> None:
            self.notes = ['x' * 1024] * kibibytes

        @command
        def pay_later(self, seconds: float) -> None:
            context().call_later(seconds, self.pay)

    return Bank


@contextmanager
def running(cls, nodes=3, **options):
    """Not watched: the simulator would report the edits, which production cannot do."""
    options |= {'heartbeat': HEARTBEAT, 'timeout': 20, 'is_watched': False, 'is_traced': False}
    with Simulation(cls, **options) as simulation:
        simulation.start_peers(nodes)
        simulation.run(5)
        yield simulation


def call(simulation, name, *arguments):
    node = simulation.leader
    return node.call(getattr(node.machine, name)(*arguments)).result()


def kill_all(simulation, cls, **options):
    for node in simulation:
        node.restart_with(cls, **options)
    simulation.run(8)


def agree(node, **options):
    node.call(node.node.operations.take_agreed_snapshot(**options)).result()


def fees(simulation):
    return [node.machine.fees for node in simulation]


def snapshots(simulation):
    return {getattr(node.disk.contents.snapshot, 'index', None) for node in simulation}


def problems(node):
    return [it.kind for it in node.node.problems() if it.kind not in ('memory', 'disk')]


def follower_of(simulation):
    return next(node for node in simulation if node is not simulation.leader)


def stop_all(simulation):
    for stop in [node.stop() for node in simulation.running]:
        stop.result()
