"""The methods for locks that clusters and clients have in common.

`Locks` is for asyncio, and `BlockingLocks` for all other programs. See `leases` for how a lock is
held.
"""

import logging
import time
from asyncio import CancelledError, get_running_loop, sleep
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import partial
from inspect import isawaitable, iscoroutinefunction, signature
from typing import TYPE_CHECKING, Any, Optional, TypeVar

from msgspec import Struct

from consensual._host.portal import LoopThread
from consensual._host.signals import is_from_signal_handler
from consensual.leases import ACQUIRE, Lease, NodeLease, hold, reason_of
from consensual.machines.parameters import Seconds, check_key, decode
from consensual.raft.errors import InvalidParameters, LockLost
from consensual.raft.interfaces import is_being_cancelled
from consensual.thread_lock import ThreadLock

if TYPE_CHECKING:  # a client does not need the code of a node
    from consensual.machines import Lock
    from consensual.raft import Node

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
    every: Optional[Seconds] = None

    def __post_init__(self) -> None:
        check_key(self.name, 'name')


class Locks:
    """Adds `lock` and `run_exclusively` to a `Cluster` or a `Client`.

    The subclass sets `_open_lease`, which returns a new `Lease` for a name and a `ttl`.
    """

    _open_lease: Callable[[str, float], Lease]

    def _connect_locks(self, node: 'Node', locks: 'Lock', timeout: float) -> None:
        """Use the locks of a `Cluster` through one of its nodes.

        locks: the node's copy of the locks.
        timeout: seconds for one command.
        """
        self._open_lease = partial(NodeLease, node, locks, timeout)

    def lock(self, name: str, *, ttl: float = 10.0) -> AbstractAsyncContextManager[int]:
        """Hold a lock of the cluster: `async with cluster.lock('printer') as token:`.

        This waits until no other caller holds the lock, in any process. While the body runs, the
        lock is renewed. If that fails for `ttl` seconds, the body is cancelled, as by
        `asyncio.timeout`. Callers get the lock in the order in which they asked. Call this method
        once for each `async with`.

        The token is greater than that of each earlier holder. Send it with every request to the
        resource that the lock protects. The resource must refuse a token that is lower than one
        that it has seen: a holder that was paused may not know yet that it has lost the lock.

        name: 1 to 1,024 bytes of UTF-8.
        ttl: seconds after which another caller can get the lock if this process fails.

        Raises `LockLost` if the lock was not renewed in time, and `InvalidParameters`. Before the
        body runs, also `NotMember` and `NodeStopped`; a client raises `ClientClosed` instead.
        """
        decode('lock', {'name': name, 'ttl': ttl}, _Arguments)  # raises if they are invalid
        return hold(partial(self._open_lease, name, ttl))

    async def run_exclusively(
        self,
        name: str,
        job: Callable[[int], Awaitable[Result]],
        *,
        every: Optional[float] = None,
        ttl: float = 10.0,
    ) -> Result:
        """Run a job in one process at a time: `await cluster.run_exclusively('mails', send_mails)`.

        Every process makes this call. One of them runs the job, and the others wait. If that
        process fails, is cut off from the cluster or loses the lock, another one runs the job.

        name: the name of the lock that the processes compete for; see `lock`.
        job: an async function. Its argument is the token of the lock; see `lock`. It can return, or
            run for ever.
        every: seconds from the beginning of one run to that of the next. Then this call never
            returns, and the lock is held between the runs. By default, this call returns when the
            job does. Processes that still wait run the job after that.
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
                    results.append(await _run(name, job, token, every))
            except (LockLost, _JobFailed) as error:
                if not results:  # otherwise the job is done, although the lock was lost meanwhile
                    logger.warning('%s', error)
            if results:
                return results[0]
            pause = _next_pause(pause, clock() - started_at)
            await sleep(pause)


class BlockingLocks:
    """The methods of `Locks` for programs without an event loop."""

    def _connect_locks(self, owner: Locks, thread: LoopThread) -> None:
        """Use the locks of `owner`, a `Cluster` or `Client` on the event loop of `thread`."""
        self.__owner, self.__thread = owner, thread

    def lock(self, name: str, *, ttl: float = 10.0) -> AbstractContextManager[int]:
        """Hold a lock of the cluster: `with cluster.lock('printer') as token:`.

        The body is not interrupted if the lock is lost. `LockLost` is raised at its end, so the
        protected resource must check the token.

        name, ttl: see `Locks.lock`, also for the token and the errors.
        """
        return ThreadLock(self.__thread, partial(self.__owner.lock, name, ttl=ttl), ttl)

    def run_exclusively(
        self,
        name: str,
        job: Callable[[int], Result],
        *,
        every: Optional[float] = None,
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
        pause = FIRST_PAUSE / 2
        while True:
            started_at = time.monotonic()
            results: list[Result] = []
            lock = ThreadLock(self.__thread, partial(self.__owner.lock, name, ttl=ttl), ttl)
            try:
                with lock as token:
                    results.append(_run_in_thread(name, job, token, every, lock))
            except (LockLost, _JobFailed) as error:
                if not results:
                    logger.warning('%s', error)
            if results:
                return results[0]
            pause = _next_pause(pause, time.monotonic() - started_at)
            time.sleep(pause)


class _JobFailed(Exception):
    """A job has raised an exception, which is the `__cause__` of this one."""

    def __init__(self, name: str, error: BaseException) -> None:
        super().__init__(
            f'the job {name!r} failed, and will be run again, here or in another process: '
            f'{reason_of(error)}'
        )


def _check_job(name: str, job: Any, every: Optional[float], ttl: float) -> None:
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
    name: str, job: Callable[[int], Awaitable[Result]], token: int, every: Optional[float]
) -> Result:
    """Run a job once and return its result; or run it regularly, for ever."""
    clock = get_running_loop().time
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
        if every is None:
            return result
        await sleep(max(0, started_at + every - clock()))


def _run_in_thread(
    name: str, job: Callable[[int], Result], token: int, every: Optional[float], lock: ThreadLock
) -> Result:
    """Do the same as `_run` with an ordinary function."""
    while True:
        started_at = time.monotonic()
        try:
            result = job(token)
        except Exception as error:
            if is_from_signal_handler(error):
                raise
            raise _JobFailed(name, error) from error
        if every is None:
            return result
        lock.pause(started_at + every - time.monotonic())
