"""`until`: wait for a condition that has no event to wait for."""

import asyncio
import inspect
from collections.abc import Callable


async def until(
    condition: Callable[[], object], seconds: float = 60.0, *, pause: float = 0.01
) -> None:
    """Wait until a function, which may be async, returns a true value.

    Works in real and in virtual time.

    seconds: raises `TimeoutError` after that time. The default only guards against a hang.
    pause: the seconds between two calls.
    """
    async with asyncio.timeout(seconds):
        while True:
            result = condition()
            if await result if inspect.isawaitable(result) else result:
                return
            await asyncio.sleep(pause)
