"""Measures for how long a transport or a storage blocks the event loop."""

import asyncio
from collections.abc import Awaitable, Callable
from time import perf_counter

BLOCKING_LIMIT = 0.025
"""Seconds for which a message or a write may block the event loop: a quarter of a heartbeat.

While the loop is blocked, the node sends no heartbeats and replies to no messages.
"""

_CALLS = 5
_TICK = 0.001  # seconds for which the measuring task sleeps; any longer delay counts as a block


async def check_blocks_briefly(call: Callable[[], Awaitable[object]], what: str) -> None:
    """Fail if a call blocks the event loop for longer than `BLOCKING_LIMIT`.

    A busy computer can delay a call. So the call is repeated, and the shortest block counts.

    call: starts a call, and returns an awaitable that is done when the call is complete.
    what: names the call in the error message.
    """
    seconds = min([await _longest_block(call) for _ in range(_CALLS)])
    assert seconds < BLOCKING_LIMIT, (
        f'{what} blocked the event loop for {1000 * seconds:.0f} ms (the limit is '
        f'{1000 * BLOCKING_LIMIT:.0f} ms). A blocked node cannot send heartbeats, so the other '
        'nodes will elect a new leader. Use async functions or asyncio.to_thread'
    )


async def _longest_block(call: Callable[[], Awaitable[object]]) -> float:
    """Return the longest time in seconds for which the event loop ran no other callback."""
    longest = 0.0

    async def measure() -> None:
        nonlocal longest
        while True:
            start = perf_counter()  # not the clock of the event loop, which can be simulated
            try:
                await asyncio.sleep(_TICK)
            finally:
                longest = max(longest, perf_counter() - start - _TICK)

    measuring = asyncio.ensure_future(measure())
    await asyncio.sleep(0)  # let it start
    try:
        await call()
    finally:
        measuring.cancel()
        await asyncio.wait([measuring])
    return longest
