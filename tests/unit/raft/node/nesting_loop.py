"""An event loop in virtual time that can run inside its own callbacks, like nest_asyncio's."""

import asyncio
import selectors
from collections import deque
from collections.abc import Callable
from functools import wraps

TIME_LIMIT = 600
"""Virtual seconds after which a test counts as hanging."""


class _Clock(selectors.SelectSelector):
    """Advances the time instead of waiting."""

    now = 0.0

    def select(self, timeout=None):
        self.now += TIME_LIMIT if timeout is None else timeout + 1e-7
        assert self.now < TIME_LIMIT, 'the test hangs'
        return []


class _Ready(deque):
    """A nested loop can take callbacks that the outer loop has already counted."""

    def popleft(self):
        return super().popleft() if self else asyncio.Handle(int, (), asyncio.get_running_loop())


class NestingLoop(asyncio.SelectorEventLoop):
    """Has no sockets and no threads."""

    def __init__(self) -> None:
        self._clock = _Clock()
        super().__init__(self._clock)
        self._ready = _Ready(self._ready)

    def time(self) -> float:
        return self._clock.now

    def run_in_executor(self, _, function, *arguments):
        async def call():
            await asyncio.sleep(0.001)
            return function(*arguments)

        return self.create_task(call())

    def run_nested(self, seconds: float) -> None:
        """Run the loop for some time, and set the calling task aside meanwhile."""
        task = asyncio.current_task()
        if task is not None:
            asyncio._leave_task(self, task)  # noqa: SLF001 - a documented hook
        try:
            ended = self.create_future()
            self.call_later(seconds, ended.set_result, None)
            while not ended.done():
                self._run_once()
        finally:
            if task is not None:
                asyncio._enter_task(self, task)  # noqa: SLF001 - a documented hook


def run_nested(seconds: float) -> None:
    """Run the current `NestingLoop` for some time, inside the caller."""
    asyncio.get_running_loop().run_nested(seconds)


def on_nesting_loop(test: Callable) -> Callable:
    """Run an async test on a new `NestingLoop`."""

    @wraps(test)
    def run(**fixtures):
        loop = NestingLoop()
        try:
            loop.run_until_complete(test(**fixtures))
        finally:
            loop.close()

    return run
