"""Interrupts REST long polls for key changes, so that they do not delay a shutdown."""

from asyncio import Timeout, get_running_loop
from collections.abc import Awaitable
from typing import Any

from aiohttp import web

from consensual._host.timeouts import timeout as time_limit
from consensual.raft.errors import NodeStopped


class LongPolls:
    """The long polls of one application, which stores this object under `LONG_POLLS`."""

    def __init__(self) -> None:
        self._limits: set[Timeout] = set()  # expiring one of these interrupts its poll
        self._is_draining = False

    def install(self, app: web.Application) -> None:
        """Add this object to an application that is not running yet."""
        app[LONG_POLLS] = self
        app.on_shutdown.append(self._shut_down)

    async def run(self, poll: Awaitable[Any]) -> Any:
        """Return the result of a query that waits. Raises `NodeStopped` once a shutdown begins."""
        limit = time_limit(None)
        try:
            async with limit:
                self._limits.add(limit)
                if self._is_draining:  # the request's body was still arriving when the drain began
                    self._interrupt_all()
                return await poll
        except TimeoutError:
            if not limit.expired():  # the poll itself raised the error
                raise
            raise NodeStopped('the node is shutting down: use another node') from None
        finally:
            self._limits.discard(limit)

    async def drain(self, _timeout: float) -> None:
        """Interrupt all current and future polls. `RequestsInFlight` waits for their responses."""
        self._is_draining = True
        self._interrupt_all()

    async def _shut_down(self, _: web.Application) -> None:
        self._interrupt_all()  # an application may stop without a drain

    def _interrupt_all(self) -> None:
        while self._limits:
            self._limits.pop().reschedule(get_running_loop().time())


LONG_POLLS = web.AppKey('long_polls', LongPolls)
