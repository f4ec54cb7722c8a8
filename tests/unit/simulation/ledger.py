"""`Ledgers`: a simulation whose state machines keep a list of all commands applied.

Each command is a different number.
"""

import asyncio
from collections.abc import Iterable
from typing import Any

from consensual.testing.simulation.call import Call
from consensual.testing.simulation.simulation import Simulation
from tests.support.ledger import Ledger

THREE, FIVE = ('n1', 'n2', 'n3'), ('n1', 'n2', 'n3', 'n4', 'n5')
ACTIONS = 'put', 'slow', 'fail'


class Refusal(Exception):
    """Raised by the processor `fail`."""


class EchoingLedger(Ledger):
    """A ledger whose commands return their own number.

    So a simulation notices a result that belongs to another command. `fail` keeps the command
    before it raises, because the simulation counts how often each command was applied.
    """

    def __init__(self) -> None:
        super().__init__()
        self.processors = {'put': self.put, 'slow': self.put_slowly, 'fail': self.put_and_fail}

    def put(self, command: int) -> int:
        self.entries.append(command)
        return command

    async def put_slowly(self, command: int) -> int:
        await asyncio.sleep(0.03)
        return self.put(command)

    def put_and_fail(self, command: int) -> None:
        self.put(command)
        raise Refusal(command)


class Ledgers(Simulation):
    """Simulation of nodes with ledgers.

    calls: the calls of all commands submitted.
    solos: how often `solo` was called.
    """

    def __init__(
        self,
        seed: int = 0,
        *,
        snapshot_every: int = 10_000,
        write_time: float = 0.0,
        is_traced: bool = False,
    ) -> None:
        super().__init__(
            EchoingLedger,
            seed=seed,
            snapshot_every=snapshot_every,
            write_time=write_time,
            is_traced=is_traced,
        )
        self.calls: list[Call[Any]] = []
        self.solos = 0

    def submit(self, name: str, action: str = 'put', *, timeout: float = 5.0) -> Call[Any]:
        """Submit the next command to a node, and return the call without waiting for it."""
        command = len(self.calls) + 1
        call = self[name].execute(action, command, timeout=timeout)
        self.calls.append(call)

        def ended(_: Call[Any]) -> None:
            if call.error is None and call.result() != command:
                self.world.checker.report('results_are_the_commands_own', repr(call))

        call.on_end(ended)
        return call

    def solo(self, name: str) -> Call[str | None]:
        """Let a node start a cluster of its own, with its present log."""
        self.solos += 1
        return self[name].solo(force=True)

    def finish(self, call: Call[Any]) -> Any:
        """Let time pass until a call ends; return its result or its error."""
        assert self.run_until(lambda: call.is_done), f'{call.what} does not end'
        return call.result() if call.error is None else call.error

    def leader_of(self, names: Iterable[str]) -> str | None:
        """Return which of these nodes leads, in the latest term if there are several, or None."""
        statuses = [(self[name].status, name) for name in names if self[name].is_running]
        leaders = [(status.term, name) for status, name in statuses if status.role == 'leader']
        return max(leaders)[1] if leaders else None

    def pause_all(self, seconds: float) -> None:
        """Pause all processes at the same time."""
        for node in self:
            if node.is_up:
                node.pause(seconds)


def broken_invariants(simulation: Simulation) -> set[str]:
    """Return the names of the invariants that were violated so far."""
    return {broken.invariant for broken in simulation.broken}
