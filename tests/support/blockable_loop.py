"""`BlockableLoop`: an event loop in virtual time that a callback can block."""

import asyncio
from collections.abc import Iterator

import looptime
import pytest


class BlockableLoop(looptime.make_event_loop_class(asyncio.SelectorEventLoop)):  # type: ignore[misc]
    """Event loop in virtual time, for tests of callbacks that run for long.

    In a loop of `looptime`, callbacks take no time at all. Here, a callback can call `block`.

    blocked_time: the sum of all calls of `block` so far, in seconds.
    """

    blocked_time = 0.0

    def time(self) -> float:
        return float(super().time()) + self.blocked_time

    def block(self, seconds: float) -> None:
        """Let time pass while no other callback runs, as if the present callback took that long."""
        self.blocked_time += seconds


def _make_loop() -> Iterator[BlockableLoop]:
    """Yield a loop in virtual time, in which a test fails after 900 s."""
    loop = BlockableLoop(end=900, idle_timeout=2, noop_cycles=0)
    yield loop
    loop.close()


loop = pytest.fixture(name='loop')(_make_loop)
second_loop = pytest.fixture(name='second_loop')(_make_loop)
