"""How a part takes something with a lease, and gives it back: the caller's side."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TypeVar

from consensual import (
    LeadershipLost,
    Lease,
    LeaseLost,
    NoLeader,
    OutcomeUnknown,
    cluster_of,
)

T = TypeVar('T')

OPENING_TIME = 5.0
"""Seconds that it may take to open a lease, however short the timeout is."""


@asynccontextmanager
async def hold(
    part: object,
    claim: Callable[[Lease, float | None], Awaitable[T]],
    timeout: float | None,
    ttl: float,
) -> AsyncIterator[tuple[Lease, T]]:
    """Open a lease, take something with it, and yield both. The lease ends with the block.

    claim: gets the lease and the remaining seconds. Its part takes the thing back in a method with
        `on_lease_end`. So if the outcome is unknown, it is safe to start again with a new lease.

    Raises `TimeoutError` if nothing was taken in time.
    """
    clock = asyncio.get_running_loop().time
    deadline = clock() + (timeout or 0)
    has_begun = False

    def find_remaining() -> float | None:
        return None if timeout is None else max(0, deadline - clock())

    while not has_begun:
        try:
            async with AsyncExitStack() as stack:
                seconds = find_remaining()
                try:
                    async with asyncio.timeout(None if seconds is None else seconds + OPENING_TIME):
                        lease = await stack.enter_async_context(cluster_of(part).lease(ttl=ttl))
                except TimeoutError:
                    raise TimeoutError('the cluster does not respond') from None
                try:
                    taken = await claim(lease, find_remaining())
                except (LeadershipLost, NoLeader) as error:
                    # With a spare lease, the only attempt is the first to meet an outage.
                    if timeout is None:
                        raise
                    raise TimeoutError(str(error)) from error
                has_begun = True
                yield lease, taken
        except (LeaseLost, OutcomeUnknown, TimeoutError) as error:
            if has_begun:
                raise
            if isinstance(error, TimeoutError) or find_remaining() == 0:
                raise TimeoutError(f'nothing was taken within {timeout:g} s: {error}') from error
