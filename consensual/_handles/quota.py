"""Lets a conditional command wait, for a limited time, while the quota is used up.

Other conditions wait without a limit. This one cannot: if workers put jobs, all of them could wait
for the room that only they can make.
"""

from asyncio import get_running_loop, timeout_at
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from consensual._handles.backend import Backend
from consensual.raft.built_in import BEYOND_QUOTA, HAS_ROOM
from consensual.raft.errors import ClusterError, ProcessorFailed


async def wait_for_quota(
    call: Callable[[float | None], Awaitable[Any]], backend: Backend, timeout: float | None
) -> Any:
    """Return the result of a conditional command. Repeat it if there is room after a refusal.

    call: takes the seconds for which it may wait for the condition, or None.
    timeout: that of the whole call. With None, the backend's counts from the first refusal.

    Raises the last refusal, and the other errors of `call`.
    """
    clock = get_running_loop().time
    start, remaining = clock(), timeout
    deadline = None
    while True:
        try:
            return await call(remaining)
        except ProcessorFailed as failure:
            if failure.declared != BEYOND_QUOTA:
                raise
            if deadline is None:
                deadline = clock() + backend.timeout if timeout is None else start + timeout
            if clock() >= deadline or not await _finds_room(backend, deadline):
                raise
            remaining = None if timeout is None else max(0.0, deadline - clock())


async def _finds_room(backend: Backend, deadline: float) -> bool:
    with suppress(TimeoutError, ClusterError):
        async with timeout_at(deadline):
            async for has_room in backend.watch_query(HAS_ROOM, None):
                if has_room:
                    return True
    return False
