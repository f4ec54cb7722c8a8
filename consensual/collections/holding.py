"""How a part takes something with a lease, and gives it back: the caller's side."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TypeVar

from consensual import (
    ClusterError,
    LeadershipLost,
    Lease,
    LeaseLost,
    NoLeader,
    NotInUse,
    OutcomeUnknown,
    TooManyWaiting,
    cluster_of,
)

T = TypeVar('T')

OPENING_TIME = 5.0
"""Seconds that it may take to open a lease, however short the timeout is."""

RETRY_DELAY = 0.1
"""Seconds until `insist` sends a command again."""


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
    deadline, has_begun = clock() + (timeout or 0), False

    def find_remaining() -> float | None:
        return None if timeout is None else max(0, deadline - clock())

    while not has_begun:
        try:
            async with AsyncExitStack() as stack:
                seconds = find_remaining()
                async with asyncio.timeout(None if seconds is None else seconds + OPENING_TIME):
                    lease = await stack.enter_async_context(cluster_of(part).lease(ttl=ttl))
                try:
                    taken = await claim(lease, find_remaining())
                except (LeadershipLost, NoLeader) as error:
                    # With a spare lease, the only attempt is the first to meet an outage.
                    if timeout is None:
                        raise
                    raise TimeoutError from error
                has_begun = True
                yield lease, taken
        except (LeaseLost, OutcomeUnknown, TimeoutError) as error:
            if has_begun:
                raise
            if isinstance(error, TimeoutError) or find_remaining() == 0:
                raise TimeoutError(f'nothing was taken within {timeout:g} s') from error


async def insist(call: Callable[[], Awaitable[T]]) -> T:
    """Repeat a call until it is applied. Use it under a lease, whose loss ends the attempts.

    call: must do no harm if it is applied twice.
    """
    while True:
        try:
            return await call()
        except (NotInUse, TooManyWaiting):  # the lease would be renewed for ever meanwhile
            raise
        except (ClusterError, OutcomeUnknown):
            await asyncio.sleep(RETRY_DELAY)
