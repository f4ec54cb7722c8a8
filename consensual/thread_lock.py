"""`ThreadLock`: a lock of the cluster for a blocking thread. An event loop holds it for the thread.

The thread can be interrupted at any moment: by Ctrl-C, or by the time limit of a task queue. So the
loop sends it messages through a `SimpleQueue`, which is written in C. The locks within Python's
`Future` and `Condition` can stay locked for ever after an interruption, and block the event loop.
"""

from asyncio import CancelledError, Event, Task, current_task, timeout
from collections.abc import Callable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ContextDecorator,
    suppress,
)
from queue import Empty, SimpleQueue
from typing import Any, Optional, Self, Union
from weakref import ref

from consensual._host.portal import LoopThread
from consensual.raft.errors import ConsensualError

OpenLock = Callable[[], AbstractAsyncContextManager[int]]
"""Returns a context manager for `async with` that holds the lock and yields its fencing token."""


class ThreadLock(ContextDecorator, AbstractContextManager[int]):
    """A lock for the `with` statement of a thread. The statement yields the fencing token.

    thread: the event loop that acquires, renews and releases the lock.
    open_lock: returns the lock for the event loop.
    ttl: seconds. Every `ttl / 3`, the event loop checks whether the thread still needs the lock.
    """

    def __init__(self, thread: LoopThread, open_lock: OpenLock, ttl: float) -> None:
        self._thread, self._open_lock, self._ttl = thread, open_lock, ttl
        self._holding: Optional[_Holding] = None  # None outside of the `with` statement

    def _recreate_cm(self) -> Self:
        """Return the lock for one call of a decorated function."""
        return type(self)(self._thread, self._open_lock, self._ttl)

    def is_held_by(self, holding: '_Holding') -> bool:
        """Return whether the `with` statement that created `holding` is still running."""
        return self._holding is holding

    def __enter__(self) -> int:
        self._holding = holding = _Holding(self, self._open_lock, self._ttl)
        try:
            self._thread.submit(holding.run())
            return self._receive(holding)
        except BaseException:
            self._holding = None
            with suppress(ConsensualError, RuntimeError):
                self._thread.submit(holding.end())
            raise

    def __exit__(self, error_type: Optional[type[BaseException]], *_: object) -> None:
        # The event loop releases the lock even if this method is interrupted. Before the next line:
        # this object is soon garbage, and `_Holding` has only a weak reference to it. After that
        # line: `is_held_by` returns False.
        holding, self._holding = self._holding, None
        if holding is None:
            return
        try:
            self._thread.submit(holding.end())
            if error_type is not GeneratorExit:  # else the program may be ending: do not wait
                self._receive(holding)
        except ConsensualError:
            if error_type is None:
                raise

    def pause(self, seconds: float) -> None:
        """Sleep for that many seconds. Raise `LockLost` as soon as the lock is lost."""
        if self._holding is not None:
            with suppress(Empty):
                self._receive(self._holding, max(0, seconds))

    def _receive(self, holding: '_Holding', seconds: Optional[float] = None) -> int:
        """Return the next message of the event loop, or raise it if it is an error."""
        message = holding.messages.get(timeout=seconds)
        if isinstance(message, CancelledError):  # the event loop was closed, and may be open again
            message = self._thread.closed_during_call()
        if isinstance(message, BaseException):
            holding.messages.put(message)  # for `__exit__`, if `pause` has received it
            raise message
        return message


class _Holding:
    """Acquires, holds and releases the lock on the event loop, for one `with` statement.

    messages: for the thread: first the token, then 0 when the lock is released. An error can take
        the place of either.
    """

    def __init__(self, lock: ThreadLock, open_lock: OpenLock, ttl: float) -> None:
        self.messages: SimpleQueue[Union[int, BaseException]] = SimpleQueue()
        self._lock = ref(lock)
        self._open_lock, self._ttl = open_lock, ttl
        self._is_over = Event()
        self._acquiring: Optional[Task[Any]] = None  # the task of `run`, until it has the lock

    async def run(self) -> None:
        """Hold the lock while it is needed."""
        self._acquiring = current_task()
        try:
            async with self._open_lock() as token:
                self._acquiring = None
                self.messages.put(token)
                while self._is_needed() and not self._is_over.is_set():
                    with suppress(TimeoutError):
                        async with timeout(self._ttl / 3):
                            await self._is_over.wait()
        except BaseException as error:  # noqa: BLE001 - the thread raises it
            self.messages.put(error)
        else:
            self.messages.put(0)

    async def end(self) -> None:
        """Make `run` release the lock now, or stop waiting for it."""
        self._is_over.set()
        if self._acquiring is not None:
            self._acquiring.cancel()

    def _is_needed(self) -> bool:
        lock = self._lock()
        return lock is not None and lock.is_held_by(self)
