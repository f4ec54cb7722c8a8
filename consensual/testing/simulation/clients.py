"""`Clients`: simulated clients that send random requests to running nodes."""

from collections.abc import Callable
from random import Random
from typing import Any

from msgspec import Struct

from consensual.testing.simulation.call import Call, peek_error
from consensual.testing.simulation.simulation import Simulation


class ClientRequest(Struct, frozen=True):
    """A command or query that a simulated client sends.

    action: the name of the command or query.
    parameters: the parameters of the command or query.
    request: what the history records as the request, in the form that the `Model` passed to `check`
        expects; (action, parameters) by default.
    is_query: True for a query, False for a command.
    """

    action: str
    parameters: Any = None
    request: Any = None
    is_query: bool = False


class Clients:
    """Simulated clients. Each sends one request after another, until `stop` is called.

    Each request goes to a random running node. All of them are recorded in the simulation's
    history.

    draw: generates the next request, using the given `Random` for all random choices.
    count: the number of clients.
    pause: the average time between a reply and the next request, in seconds of virtual time.
    timeout: the timeout of each request, in seconds of virtual time.
    acknowledged, read: how many commands, and how many queries, have succeeded.
    """

    def __init__(
        self,
        simulation: Simulation,
        draw: Callable[[Random], ClientRequest],
        *,
        count: int = 3,
        pause: float = 0.2,
        timeout: float = 3.0,
    ) -> None:
        self.acknowledged = self.read = 0
        self._simulation = simulation
        self._draw = draw
        self._pause = pause
        self._timeout = timeout
        self._is_stopped = False
        for number in range(count):
            random = simulation.world.random(f'client {number}')
            self._schedule_next(f'client {number}', random)

    def __repr__(self) -> str:
        return f'Clients({self.acknowledged} commands and {self.read} queries succeeded)'

    def stop(self) -> None:
        """Stop sending requests. Earlier requests may still be waiting for their replies."""
        self._is_stopped = True

    def _schedule_next(self, client: str, random: Random) -> None:
        pause = random.expovariate(1 / self._pause)
        self._simulation.timeline.call_later(pause, self._send, client, random)

    def _send(self, client: str, random: Random) -> None:
        if self._is_stopped:
            return
        request = self._draw(random)
        running = self._simulation.running
        if not running:  # drop this request, and try again later
            return self._schedule_next(client, random)
        node = random.choice(running)
        method = node.query if request.is_query else node.execute
        call = method(
            request.action,
            request.parameters,
            client=client,
            request=request.request,
            timeout=self._timeout,
        )

        def count_and_continue(_: Call[Any]) -> None:
            if peek_error(call) is None:
                self.acknowledged += not request.is_query
                self.read += request.is_query
            self._schedule_next(client, random)

        call.on_end(count_and_continue)
