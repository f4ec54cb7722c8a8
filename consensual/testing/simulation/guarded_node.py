"""A `Node` that refuses to wait on the test's event loop, where no virtual time passes.

A real node recognises another loop by its thread, but the test and all processes share one. Without
these checks, a call would hang, or take the silence of the other nodes for a result.
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from yarl import URL

from consensual import raft
from consensual.testing.simulation.process import require_simulated_loop


class Node(raft.Node):
    """Like its base, also by its name in messages. Its other calls wait for a process's future."""

    def __init__(self, url: URL, **options: Any) -> None:
        super().__init__(url, **options)
        self._operations = _Operations(url, self._lifecycle, self._applier, self._settings)

    async def stop(self) -> None:
        """See `Node.stop`."""
        require_simulated_loop()
        await super().stop()

    async def watch(self) -> AsyncGenerator[raft.NodeStatus, None]:
        """See `Node.watch`. The first status needs no wait."""
        async with aclosing(super().watch()) as statuses:
            async for status in statuses:
                yield status
                require_simulated_loop()


class _Operations(raft.Operations):
    async def _running(self, call: str) -> Any:
        require_simulated_loop()
        return await super()._running(call)
