"""`ResumableGenerator`: the iterator behind key watches and `Node.watch`.

A native generator is finished once an exception has left it, even a `CancelledError`. After one
`asyncio.timeout`, the caller's next `async for` would end immediately, without an error.
"""

from asyncio import Lock, Task, current_task
from collections.abc import AsyncGenerator, Awaitable, Callable
from types import TracebackType
from typing import Any, TypeVar

Item = TypeVar('Item')


class ResumableGenerator(AsyncGenerator[Item, None]):
    """An async generator that continues after a step was cancelled or has raised an error.

    step: returns the next item, or raises `StopAsyncIteration`. It must keep its position if it is
        cancelled. Closing the generator only drops this function, so it must need no other cleanup.
    subject: what is watched, for the `repr`.
    """

    def __init__(self, step: Callable[[], Awaitable[Item]], subject: str = 'the status') -> None:
        self._subject = subject
        self._step: Callable[[], Awaitable[Item]] | None = step  # None after the end
        self._has_started = False
        self._stepping_task: Task[Any] | None = None
        # `Task.cancel` returns before the task has left its step. The next step waits for that.
        self._lock = Lock()

    def __repr__(self) -> str:
        return f'<watch of {self._subject}{": ended" if self._step is None else ""}>'

    async def asend(self, value: object, /) -> Item:
        """Return the next item. As in a native generator, the first value must be None."""
        if value is not None and not self._has_started and self._step is not None:
            raise TypeError("can't send non-None value to a just-started async generator")
        self._has_started = True
        self._refuse_if_running()
        async with self._lock:
            if self._step is None:
                raise StopAsyncIteration
            self._stepping_task = current_task()
            try:
                return await self._step()
            except StopAsyncIteration:
                self._step = None
                raise
            finally:
                self._stepping_task = None

    async def athrow(
        self,
        error: type[BaseException] | BaseException,
        value: object = None,
        traceback: TracebackType | None = None,
        /,
    ) -> Any:
        """End the iteration, and raise the error. After the end, do nothing."""
        if self._step is None:
            return
        await self.aclose()
        if isinstance(value, BaseException):
            error = value
        elif isinstance(error, type):
            error = error() if value is None else error(value)
        raise error.with_traceback(traceback or error.__traceback__)

    async def aclose(self) -> None:
        """End the iteration."""
        self._refuse_if_running()
        self._step = None

    def _refuse_if_running(self) -> None:
        # As in a native generator. Otherwise a forgotten task would silently consume an item.
        if self._stepping_task is not None and not self._stepping_task.cancelling():
            raise RuntimeError(
                'asynchronous generator is already running: another task is waiting for the next '
                'item of this watch; await or cancel that task first'
            )
