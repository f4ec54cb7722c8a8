"""Stops processes for a while, as a suspended host does."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterable
from contextlib import ExitStack, asynccontextmanager

FROZEN_TIME = 12
"""Seconds: longer than each `ttl`, and than the timeouts of a watch and of its next attempt."""


@asynccontextmanager
async def frozen(pids: Iterable[int]) -> AsyncIterator[None]:
    """Stop processes, run the block after `FROZEN_TIME`, and then let them continue."""
    with ExitStack() as stack:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)
        await asyncio.sleep(FROZEN_TIME)
        yield
