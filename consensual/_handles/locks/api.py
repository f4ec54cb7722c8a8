"""The methods for locks that clusters and clients have in common.

`Locks` is for asyncio, and `BlockingLocks` for all other applications. See `service` for how a lock
is held.

For a blocking thread, an event loop holds the lock: see `ThreadLock`. The thread can be interrupted
at any moment: by Ctrl-C, or by the time limit of a task queue. So the loop sends it messages
through a `SimpleQueue`, which is written in C. The locks within Python's `Future` and `Condition`
can stay locked for ever after an interruption, and block the event loop.
"""

import logging
import time
from asyncio import CancelledError, Event, Task, current_task, get_running_loop, sleep, timeout
from collections.abc import Awaitable, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ContextDecorator,
    suppress,
)
from functools import partial
from inspect import isawaitable, iscoroutinefunction, signature
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Annotated, Any, Self, TypeVar, cast
from weakref import ref

from msgspec import Meta, Struct

from consensual._handles.locks.leases import ACQUIRE, NodeLease, reason_of
from consensual._handles.locks.service import LockService, NodeLocks
from consensual._host.portal import LoopThread
from consensual._host.signals import is_from_signal_handler
from consensual.machines.parameters import TTL_LIMIT, Seconds, check_key, decode
from consensual.raft.errors import ConsensualError, InvalidParameters, LockLost
from consensual.raft.interfaces import is_being_cancelled

if TYPE_CHECKING:
    from consensual import raft
    from consensual.machines import Lock
    from consensual.raft import Node


OpenLock = Callable[[], AbstractAsyncContextManager[int]]
"""Returns a context manager for `async with` that holds the lock and yields its fencing token."""


class ThreadLock(ContextDecorator, AbstractContextManager[Any]):
    """A lock, a lease or what a lease holds, for the `with` statement of a thread.

    The event loop runs the `async with` statement. That ends with an exception unless the thread
    has left its body without one.

    thread: the event loop that acquires, renews and releases the lock.
    open_lock: returns the lock for the event loop.
    ttl: seconds. Every `ttl / 3`, the event loop checks whether the thread still needs the lock.
    """

    def __init__(self, thread: LoopThread, open_lock: OpenLock, ttl: float) -> None:
        self._thread, self._open_lock, self._ttl = thread, open_lock, ttl
        self._holding: _Holding | None = None  # None outside of the `with` statement

    def _recreate_cm(self) -> Self:
        """Return the lock for one call of a decorated function."""
        return type(self)(self._thread, self._open_lock, self._ttl)

    def is_held_by(self, holding: '_Holding') -> bool:
        """Return whether the `with` statement that created `holding` is still running."""
        return self._holding is holding

    def __enter__(self) -> Any:
        self._holding = holding = _Holding(self, self._open_lock, self._ttl)
        try:
            self._thread.submit(holding.run())
            return self._receive(holding)
        except BaseException:
            self._holding = None
            with suppress(ConsensualError, RuntimeError):
                self._thread.submit(holding.end())
            raise

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        # The event loop releases the lock even if this method is interrupted. Before the next line:
        # this object is soon garbage, and `_Holding` has only a weak reference to it. After that
        # line: `is_held_by` returns False.
        if (holding := self._holding) is None:
            return
        holding.has_succeeded = error_type is None
        self._holding = None
        try:
            self._thread.submit(holding.end())
            if error_type is not GeneratorExit:  # else the process may be ending: do not wait
                self._receive(holding)
        except ConsensualError:
            if error_type is None:
                raise

    def pause(self, seconds: float) -> None:
        """Sleep for that many seconds. Raise `LockLost` as soon as the lock is lost."""
        if self._holding is not None:
            with suppress(Empty):
                self._receive(self._holding, max(0, seconds))

    def _receive(self, holding: '_Holding', seconds: float | None = None) -> Any:
        """Return the next message of the event loop, or raise it if it is an error."""
        message = holding.messages.get(timeout=seconds)
        if isinstance(message, CancelledError):  # the event loop was closed, and may be open again
            message = self._thread.closed_during_call()
        if isinstance(message, BaseException):
            holding.messages.put(message)  # for `__exit__`, if `pause` has received it
            raise message
        return message


class _BodyFailed(Exception):
    """The body of a `with` statement in another thread has raised an exception."""


class _Holding:
    """Acquires, holds and releases the lock on the event loop, for one `with` statement.

    messages: for the thread: first the token, then 0 when the lock is released. An error can take
        the place of either.
    has_succeeded: the thread has left its body without an exception.
    """

    def __init__(self, lock: ThreadLock, open_lock: OpenLock, ttl: float) -> None:
        self.messages: SimpleQueue[Any] = SimpleQueue()
        self.has_succeeded = False
        self._lock = ref(lock)
        self._open_lock, self._ttl = open_lock, ttl
        self._is_over = Event()
        self._acquiring: Task[Any] | None = None  # the task of `run`, until it has the lock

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
                if not self.has_succeeded:
                    raise _BodyFailed  # noqa: TRY301 - for `async with`
        except _BodyFailed:
            self.messages.put(0)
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


FIRST_PAUSE, LONGEST_PAUSE = 1.0, 60.0
"""Seconds until a job that failed is run again. The pause doubles with each further failure, unless
the last attempt took longer than the longest pause."""

__all__ = ['ACQUIRE', 'FIRST_PAUSE', 'LONGEST_PAUSE', 'BlockingLocks', 'Locks']

Result = TypeVar('Result')

logger = logging.getLogger('consensual')


class _Arguments(Struct):
    """The arguments of the methods, to validate them."""

    name: str
    ttl: Seconds
    every: Seconds | None = None
    timeout: Annotated[float, Meta(ge=0, le=TTL_LIMIT)] | None = None

    def __post_init__(self) -> None:
        check_key(self.name, 'name')


class Locks:
    """Adds `lease`, `lock` and `run_exclusively` to a `Cluster` or a `Client`.

    The subclass sets `_lock_service`.
    """

    _lock_service: LockService

    def _connect_locks(self, node: 'Node', locks: 'Lock', timeout: float) -> None:
        """Use the locks of a `Cluster` through one of its nodes.

        locks: the node's replica of the locks.
        timeout: seconds for one command.
        """
        self._lock_service = NodeLocks(node, timeout, partial(NodeLease, node, locks, timeout))

    def lease(self, *, ttl: float = 10.0) -> AbstractAsyncContextManager['raft.Lease']:
        """Hold a lease while the body runs: `async with cluster.lease() as lease:`.

        ttl: seconds after which the lease ends if this process fails.

        See `Node.lease`, also for the errors. A client raises `ClientClosed` for `NodeStopped`.
        """
        return self._lock_service.holder.hold(ttl)

    def lock(
        self, name: str, *, ttl: float = 10.0, timeout: float | None = None
    ) -> AbstractAsyncContextManager[int]:
        """Hold a lock of the cluster: `async with cluster.lock('printer') as token:`.

        This waits until no other caller holds the lock, in any process. While the body runs, the
        lock is renewed. If that fails for `ttl` seconds, the body is cancelled, as by
        `asyncio.timeout`. Callers get the lock in the order in which they requested it. Call this
        method once for each `async with`.

        The token is greater than that of each earlier holder. Send it with every request to the
        resource that the lock protects. The resource must reject a token that is lower than one
        that it has seen: a holder that was paused may not know yet that it has lost the lock.

        name: 1 to 1,024 bytes of UTF-8.
        ttl: seconds after which another caller can get the lock if this process fails.
        timeout: seconds to wait for the lock; None for no limit, and 0 for one attempt. The first
            attempt may take as long as a command may. Leaving the queue takes up to 1 s more.

        Raises `LockLost` if the lock was not renewed in time, and `InvalidParameters`. Before the
        body runs, also `TimeoutError`, `Overloaded` if 10,000 callers wait for the lock, the errors
        of `lease`, and `TooManyWaiting` beyond the limit for watches: one for each awaited lock.
        """
        decode('lock', {'name': name, 'ttl': ttl, 'timeout': timeout}, _Arguments)  # may raise
        return self._lock_service.lock(name, ttl, timeout)

    async def run_exclusively(
        self,
        name: str,
        job: Callable[[int], Awaitable[Result]],
        *,
        every: float | None = None,
        ttl: float = 10.0,
    ) -> Result:
        """Run a job in one process at a time: `await cluster.run_exclusively('mails', send_mails)`.

        Every process makes this call. One of them runs the job, and the others wait. If that
        process fails, is cut off from the cluster or loses the lock, another one runs the job.

        name: the name of the lock that the processes compete for; see `lock`.
        job: an async function. Its argument is the token of the lock; see `lock`. It can return, or
            run for ever.
        every: seconds from the start of one run to that of the next. Then this call never
            returns, and the lock is held between the runs. By default, this call returns when the
            job does. Processes that still wait run the job after that. From protocol version 3 on,
            the cluster knows when the last completed run started, and the next holder goes by that.
        ttl: seconds after which another process can run the job if this one fails.

        If the job raises an exception, this is logged, and the lock is released. This process tries
        to get the lock again after 1 s at first, and after up to 60 s if the job fails repeatedly.

        Returns the result of the job. Raises `InvalidParameters`, and the errors of `lock` except
        for `LockLost`.
        """
        _check_job(name, job, every, ttl)
        clock = get_running_loop().time
        pause = FIRST_PAUSE / 2
        while True:
            started_at = clock()
            results: list[Result] = []
            try:
                async with self.lock(name, ttl=ttl) as token:
                    results.append(
                        await _run(name, job, token, _Periodic.of(self, name, every, ttl))
                    )
            except (LockLost, _JobFailed) as error:
                if not results:  # otherwise the job is done, although the lock was lost meanwhile
                    logger.warning('%s', error)
            if results:
                return results[0]
            pause = _next_pause(pause, clock() - started_at)
            await sleep(pause)


class BlockingLocks:
    """The methods of `Locks` for applications without an event loop."""

    def _connect_locks(self, owner: Locks, thread: LoopThread) -> None:
        """Use the locks of `owner`, a `Cluster` or `Client` on the event loop of `thread`."""
        self.__owner, self.__thread = owner, thread

    def lease(self, *, ttl: float = 10.0) -> AbstractContextManager['raft.Lease']:
        """Hold a lease while the body runs: `with cluster.lease() as lease:`.

        The body is not interrupted if the lease is lost. `LeaseLost` is raised at its end, and by
        commands that check the lease.

        ttl: see `Locks.lease`, also for the errors.
        """
        held = ThreadLock(self.__thread, partial(self.__owner.lease, ttl=ttl), ttl)
        return cast('AbstractContextManager[raft.Lease]', held)

    def lock(
        self, name: str, *, ttl: float = 10.0, timeout: float | None = None
    ) -> AbstractContextManager[int]:
        """Hold a lock of the cluster: `with cluster.lock('printer') as token:`.

        The body is not interrupted if the lock is lost. `LockLost` is raised at its end, so the
        protected resource must check the token.

        name, ttl, timeout: see `Locks.lock`, also for the token and the errors.
        """
        open_lock = partial(self.__owner.lock, name, ttl=ttl, timeout=timeout)
        return ThreadLock(self.__thread, open_lock, ttl)

    def run_exclusively(
        self,
        name: str,
        job: Callable[[int], Result],
        *,
        every: float | None = None,
        ttl: float = 10.0,
    ) -> Result:
        """Run a job in one process at a time: `cluster.run_exclusively('mails', send_mails)`.

        job: an ordinary function, which is called in this thread. It is not interrupted if the lock
            is lost, so the protected resource must check the token.
        name, every, ttl: see `Locks.run_exclusively`, also for the result and the errors.

        If a signal handler raises an exception, this call raises it and does not retry the job.
        Examples are `KeyboardInterrupt`, and the time limit of a task queue such as Celery.
        """
        _check_job(name, job, every, ttl)
        if iscoroutinefunction(job):
            raise InvalidParameters(f'invalid job {job!r}: pass an ordinary function')
        periodic = _Periodic.of(self.__owner, name, every, ttl)
        pause = FIRST_PAUSE / 2
        while True:
            started_at = time.monotonic()
            results: list[Result] = []
            lock = ThreadLock(self.__thread, partial(self.__owner.lock, name, ttl=ttl), ttl)
            try:
                with lock as token:
                    results.append(_run_in_thread(name, job, token, periodic, lock, self.__thread))
            except (LockLost, _JobFailed) as error:
                if not results:
                    logger.warning('%s', error)
            if results:
                return results[0]
            pause = _next_pause(pause, time.monotonic() - started_at)
            time.sleep(pause)


class _Periodic(Struct, frozen=True):
    """The schedule of a job that runs `every` so many seconds, for the holder of its lock."""

    service: LockService
    name: str
    every: float
    ttl: float

    @classmethod
    def of(cls, owner: Locks, name: str, every: float | None, ttl: float) -> '_Periodic | None':
        """Return the schedule of a job; None if the job runs once."""
        return None if every is None else cls(owner._lock_service, name, every, ttl)  # noqa: SLF001 - a helper of that class

    async def find_delay(self) -> float:
        """Return the seconds until the first run of this holder."""
        return await self.service.find_delay(self.name, self.every)

    async def end_run(self, duration: float) -> float:
        """Record a completed run that took so many seconds. Return the seconds until the next."""
        clock = get_running_loop().time
        started_at = clock() - duration
        await self.service.record_run(self.name, self.every, started_at, self.ttl)
        return max(0.0, started_at + self.every - clock())


class _JobFailed(Exception):
    """A job has raised an exception, which is the `__cause__` of this one."""

    def __init__(self, name: str, error: BaseException) -> None:
        super().__init__(
            f'the job {name!r} failed, and will be run again, here or in another process: '
            f'{reason_of(error)}'
        )


def _check_job(name: str, job: Any, every: float | None, ttl: float) -> None:
    """Raise `InvalidParameters` if one of the arguments is invalid."""
    decode('run_exclusively', {'name': name, 'ttl': ttl, 'every': every}, _Arguments)
    try:
        signature(job).bind(0)
    except TypeError as error:
        raise InvalidParameters(
            f'invalid job {job!r}: pass a function that takes the token of the lock ({error})'
        ) from error
    except ValueError:  # a builtin without a signature
        pass


def _next_pause(last_pause: float, duration: float) -> float:
    """Return the seconds until the next attempt, after an attempt that took `duration` seconds."""
    return FIRST_PAUSE if duration > LONGEST_PAUSE else min(2 * last_pause, LONGEST_PAUSE)


async def _run(
    name: str, job: Callable[[int], Awaitable[Result]], token: int, periodic: _Periodic | None
) -> Result:
    """Run a job once and return its result; or run it regularly, for ever."""
    clock = get_running_loop().time
    if periodic is not None:
        await sleep(await periodic.find_delay())
    while True:
        started_at = clock()
        try:
            call = job(token)
            if is_async := isawaitable(call):
                result = await call
        except (Exception, CancelledError) as error:
            if isinstance(error, CancelledError) and is_being_cancelled():
                raise
            raise _JobFailed(name, error) from error
        if not is_async:
            raise InvalidParameters(f'invalid job {job!r}: pass an async function')
        if periodic is None:
            return result
        await sleep(await periodic.end_run(clock() - started_at))


def _run_in_thread(
    name: str,
    job: Callable[[int], Result],
    token: int,
    periodic: _Periodic | None,
    lock: ThreadLock,
    thread: LoopThread,
) -> Result:
    """Do the same as `_run` with an ordinary function."""
    if periodic is not None:
        lock.pause(thread.run(periodic.find_delay()))
    while True:
        started_at = time.monotonic()
        try:
            result = job(token)
        except Exception as error:
            if is_from_signal_handler(error):
                raise
            raise _JobFailed(name, error) from error
        if periodic is None:
            return result
        lock.pause(thread.run(periodic.end_run(time.monotonic() - started_at)))
