"""Simulated clients that take turns with a lock, and the state machines that they can meet."""

import asyncio

from consensual.machines import Lock
from consensual.testing import Simulation


class LockWithoutLeases(Lock):
    """Clients use the commands of protocol version 2 with this machine."""

    def __init__(self):
        super().__init__()
        self.processors = {name: it for name, it in self.processors.items() if name != 'request'}


class Scene:
    """One node, and its clients. Use it in a `with` statement.

    turns: the label of each holder so far.
    """

    def __init__(self, make_machine, *, heartbeat=5, is_watched=False):
        self.turns = []
        self.simulation = Simulation(
            make_machine,
            heartbeat=heartbeat,
            is_watched=is_watched,
            compares_states=False,
            is_traced=False,
        )
        self.run = self.simulation.run

    def __enter__(self):
        [self.node] = self.simulation.start_cluster(1)
        self.operator = self.simulation.client('operator')
        return self

    def __exit__(self, *exception):
        self.simulation.__exit__(*exception)

    def ask(self, label, seconds=0.0, client=None, name='x', **options):
        """Let a client, by default a new one, ask for the lock. Return when it holds or waits."""
        client = client or self.simulation.client(label)

        async def take_turn():
            async with client.lock(name, **options):
                self.turns.append(label)
                await asyncio.sleep(seconds)

        call = client.call(take_turn())
        self.run(0.1)
        return call

    def execute(self, action, parameters):
        return self.operator.call(self.operator.execute(action, parameters)).result()

    def query(self, name, parameters=None):
        return self.operator.call(self.operator.query(name, parameters)).result()


def intercept(client, send, method='execute'):
    """Route the client's commands, or its queries, through `send(name, apply)`."""
    call = getattr(client, method)

    def route(name, *rest, **options):
        return send(name, lambda: call(name, *rest, **options))

    setattr(client, method, route)
