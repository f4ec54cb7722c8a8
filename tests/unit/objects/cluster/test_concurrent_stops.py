"""No thread waits for ever, at whichever moment of a `stop` its own call arrives."""

import asyncio
import gc
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from selectors import DefaultSelector
from threading import Event, current_thread
from typing import Any, Optional

import pytest

from consensual._host import portal
from consensual.raft.errors import NodeStopped
from tests.support.objects.clusters import LIMIT, blocking_node, start_thread

ITERATIONS = 12
"""More iterations than an event loop needs from its last call to its end."""


class SteppedLoop(asyncio.SelectorEventLoop):
    """An event loop into whose iterations a test can place the call of another thread."""

    def __init__(self) -> None:
        self.remaining = 0  # iterations until `call` is made
        self.call: Callable[[], object] = lambda: None
        self.outcome: Optional[Future[object]] = None
        self.late_thread: object = None
        self.has_arrived, self.was_closed = Event(), Event()
        step = self.step

        class Selector(DefaultSelector):
            def select(self, timeout: Optional[float] = None) -> Any:
                step()
                return super().select(timeout)

        super().__init__(Selector())

    def step(self) -> None:
        self.remaining -= 1
        if self.remaining == 0:
            self.outcome = start_thread(self.arrive)
            assert self.has_arrived.wait(LIMIT)

    def arrive(self) -> None:
        self.late_thread = current_thread()
        self.call()

    def call_soon_threadsafe(self, *arguments: Any, **options: Any) -> Any:
        handle = super().call_soon_threadsafe(*arguments, **options)
        if current_thread() is self.late_thread:
            self.has_arrived.set()
            assert self.was_closed.wait(LIMIT)  # as if the system had suspended this thread
        return handle

    def close(self) -> None:
        super().close()
        self.was_closed.set()


@pytest.mark.parametrize('iteration', range(1, ITERATIONS))
def test_second_close_returns_in_whichever_iteration_it_arrives(
    iteration: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def last_call() -> None:
        loop.remaining = iteration

    loop, thread = SteppedLoop(), portal.LoopThread('cluster', NodeStopped)
    monkeypatch.setattr(portal, 'new_event_loop', lambda: loop)
    loop.call = lambda: thread.close(asyncio.sleep(0))
    thread.open()
    start_thread(lambda: thread.close(last_call())).result(LIMIT)
    assert loop.outcome is None or loop.outcome.result(LIMIT) is None


def test_caller_gets_an_error_although_its_call_ignores_the_cancellation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def stubborn() -> None:
        is_running.set()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    monkeypatch.setattr(portal, 'CLOSE_TIMEOUT', 0.01)
    cluster, is_running = blocking_node(), Event()
    with cluster:
        outcome = start_thread(lambda: cluster.run(stubborn()))
        assert is_running.wait(LIMIT)
    assert isinstance(outcome.exception(LIMIT), NodeStopped)
    del outcome
    cluster.start()  # so that it drops its closed event loop
    cluster.stop()
    gc.collect()  # asyncio logs the pending task now, and not during another test
