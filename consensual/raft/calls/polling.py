"""`PolledSteps`: lets a watch notice an outage although its caller keeps cancelling its steps.

A step of a watch raises after some seconds without a leader, because the last result may be stale.
An event stream with keep-alives calls `wait_for(anext(watch), 1)`. If each of those steps counted
the seconds anew, none would ever raise.
"""

from asyncio import CancelledError, Task, create_task, wait
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Generic, TypeVar

Result = TypeVar('Result')


class PolledSteps(Generic[Result]):
    """Runs the steps of a watch. Once the caller polls, a cancelled step continues in a task.

    The first cancellation really cancels its step, because it usually ends the use of the watch.

    step: returns the next result. It must not refer to this object, or its task would keep an
        abandoned watch alive.
    rewind: makes the watch forget the result of its latest step, which the caller never got.
    """

    def __init__(
        self, step: Callable[[], Coroutine[Any, Any, Result]], rewind: Callable[[], None]
    ) -> None:
        self._step = step
        self._rewind = rewind
        self._is_polled = False
        self._task: Task[Result] | None = None

    def __del__(self) -> None:
        # The garbage collector can run in any thread, and after the loop has been closed.
        if self._task is not None:
            with suppress(RuntimeError):
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    async def next_result(self) -> Result:
        """Return the result of the step that is still running, or else of a new one."""
        if not self._is_polled:
            try:
                return await self._step()
            except CancelledError:
                self._is_polled = True
                raise
        if self._task is not None and _has_result(self._task):
            # The result has arrived between two polls, so a later one may have replaced it.
            self._rewind()
            self._task = None
        if self._task is None or self._task.cancelled():
            self._task = create_task(self._step())
            self._task.add_done_callback(_retrieve_error)
        task = self._task
        await wait([task])
        self._task = None
        return task.result()

    def cancel(self) -> None:
        """Cancel the step that is still running, if any."""
        if self._task is not None and self._task.cancel():
            self._task = None


def _has_result(task: 'Task[Any]') -> bool:
    return task.done() and not task.cancelled() and task.exception() is None


def _retrieve_error(task: 'Task[Any]') -> None:
    """Keep asyncio from logging the error of a step whose caller never returns."""
    if not task.cancelled():
        task.exception()
