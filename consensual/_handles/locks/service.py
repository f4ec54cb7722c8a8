"""`LockService`: how one node or client gets locks, and keeps the schedules of periodic jobs.

From protocol version 3 on, a lock belongs to a lease; see `Node.lease`. A caller opens a lease and
requests the lock with it. If it has to wait, the cluster grants it the lock in the command that
frees it, and the caller learns that by watching a query. The end of the lease releases the lock, or
leaves the queue.

Before that version, and in a `KeyValueStore`, a lock has an expiry time of its own; see `leases`.
"""

import logging
import re
from abc import ABC, abstractmethod
from asyncio import Future, Task, get_running_loop, sleep, timeout
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from consensual._handles.locks.leases import PREFIX, Lease, hold, lock_lost, reason_of
from consensual.machines.lock import WAITING_LIMIT
from consensual.raft.calls.lease_holder import RETRY_DELAY, LeaseHolder
from consensual.raft.errors import (
    ConsensualError,
    LeaseLost,
    LockLost,
    NotInUse,
    Overloaded,
    TooManyWaiting,
    UnknownAction,
)

if TYPE_CHECKING:
    from consensual.http.client.client import Client
    from consensual.raft import Node

Result = TypeVar('Result')

logger = logging.getLogger('consensual')


def has_leases(in_use: str) -> bool:
    """Return whether `NodeStatus.in_use` names protocol version 3, or a later one."""
    found = re.match(r'consensual ([0-9]+)', in_use)
    return found is not None and int(found[1]) >= 3


@dataclass(slots=True, eq=False)
class _Waiters:
    """The callers of this process that have requested one lock. They share one watch.

    tokens: for the lease of each caller, the future of its token.
    watching: the task that completes these futures; None until a caller has to wait.
    """

    tokens: dict[int, Future[int]] = field(default_factory=dict)
    watching: Task[None] | None = None


class LockService(ABC):
    """The locks and jobs of one node or client.

    caller: sends the commands and the queries.
    holder: holds its leases.
    seconds: the timeout of one command.
    open_timed: takes a name and a `ttl`, and returns a lock with an expiry time of its own.
    """

    def __init__(
        self,
        caller: 'Node | Client',
        holder: LeaseHolder,
        seconds: float,
        open_timed: Callable[[str, float], Lease],
    ) -> None:
        self.holder = holder
        self._caller, self._seconds, self._open_timed = caller, seconds, open_timed
        self._prefix: str | None = None  # the last result of `_probe`
        self._waiters: dict[str, _Waiters] = {}  # by the name of the lock

    @abstractmethod
    async def _probe(self) -> str | None:
        """Return what precedes the commands of `Lock`; None unless its locks can have leases."""

    async def _find_prefix(self) -> str | None:
        if self._prefix is None:
            self._prefix = await self._probe()
        return self._prefix

    async def _persist(self, name: str, call: Callable[[], Awaitable[Result]]) -> Result:
        """Return the result of a call for a lock. Repeat it after temporary errors."""
        has_warned = False
        while True:
            try:
                return await call()
            except ConsensualError as error:
                if isinstance(error, TooManyWaiting) or not self.holder.can_retry(error):
                    raise
                if not has_warned:
                    has_warned = True
                    logger.warning('still waiting for the lock %r: %s', name, reason_of(error))
            await sleep(RETRY_DELAY)

    # Locks.

    @asynccontextmanager
    async def lock(self, name: str, ttl: float, patience: float | None) -> AsyncIterator[int]:
        """Hold a lock while the body runs; see `Locks.lock`, where `patience` is `timeout`."""
        started_at = get_running_loop().time()

        def begin_to_wait() -> None:
            if patience is not None and not limit.expired():
                limit.reschedule(started_at + patience)

        async with AsyncExitStack() as stack:
            # The first attempt has the time of a command, or even a free lock could time out.
            limit = timeout(None if patience is None else max(patience, self._seconds))
            try:
                async with limit:
                    token = await stack.enter_async_context(self._hold(name, ttl, begin_to_wait))
            except TimeoutError:
                if not limit.expired():
                    raise
                raise TimeoutError(
                    f'the lock {name!r} was not acquired within {patience:g} s: another caller has '
                    'it, or the cluster does not respond'
                ) from None
            yield token

    @asynccontextmanager
    async def _hold(self, name: str, ttl: float, on_wait: Callable[[], None]) -> AsyncIterator[int]:
        """Wait for a lock without a timeout, and hold it. Call `on_wait` if it is not free."""
        while (prefix := await self._persist(name, self._find_prefix)) is not None:
            lease, has_begun = None, False
            try:
                async with self.holder.hold(ttl, lambda _: lock_lost(name)) as lease:
                    token = await self._acquire(prefix, name, lease, on_wait)
                    if self.holder.is_held(lease):  # otherwise this process was paused meanwhile
                        has_begun = True
                        yield token
                        return
            except (LockLost, LeaseLost):
                if has_begun or lease is None:
                    raise
                # The lease was lost before the body began: queue again, with another one.
            except UnknownAction:  # also `NotInUse`: the caller has reached another cluster
                if has_begun:
                    raise
                self._prefix = None
                await sleep(RETRY_DELAY)
        async with hold(partial(self._open_timed, name, ttl), on_wait) as token:
            yield token

    async def _acquire(
        self, prefix: str, name: str, lease: int, on_wait: Callable[[], None]
    ) -> int:
        """Return the token as soon as a lease has the lock."""
        loop, waiters = get_running_loop(), self._waiters.setdefault(name, _Waiters())
        # Before the request, because the watch can see the grant before the response arrives.
        granted: Future[int] = loop.create_future()
        waiters.tokens[lease] = granted
        try:
            request = {'name': name, 'lease': lease}
            send = partial(self._caller.execute, f'{prefix}request', request, timeout=self._seconds)
            response = await self._persist(name, send)
            if response is None:
                raise Overloaded(
                    f'the lock {name!r} was not acquired: {WAITING_LIMIT} callers wait for it, '
                    'which is the limit. Retry later'
                )
            if token := response['token']:
                return int(token)
            on_wait()
            if waiters.watching is None or waiters.watching.done():
                waiters.watching = loop.create_task(self._watch(prefix, name, waiters))
            return await granted
        finally:
            del waiters.tokens[lease]
            if not granted.cancel() and not granted.cancelled():
                granted.exception()  # or asyncio would log an error that came during the request
            if not waiters.tokens:
                del self._waiters[name]
                if waiters.watching is not None:
                    waiters.watching.cancel()

    async def _watch(self, prefix: str, name: str, waiters: _Waiters) -> None:
        """Complete the future of each caller whose lease gets the lock, until this is cancelled."""
        try:
            grants = self._caller.watch_query(f'{prefix}grant', {'name': name})
            while True:
                grant = await self._persist(name, partial(anext, grants))
                granted = None if grant is None else waiters.tokens.get(grant['lease'])
                if granted is not None and not granted.done():
                    granted.set_result(grant['token'])
        except ConsensualError as error:
            for granted in waiters.tokens.values():
                if not granted.done():
                    granted.set_exception(error)

    # Periodic jobs. Call these methods with the lock of the job. Without protocol version 3, they
    # keep no schedule, so a job is always due.

    async def find_delay(self, name: str, every: float) -> float:
        """Return the seconds until a job is due, however long the cluster has no leader."""
        return await self._persist(name, partial(self._track, name, every, None))

    async def record_run(self, name: str, every: float, started_at: float, ttl: float) -> None:
        """Record that a run is complete. `started_at` is in the time of the event loop.

        Gives up after `ttl` seconds: the lock is lost by then. A cancellation waits for this, like
        the release of the lock, so a run that ends just before a shutdown is not repeated.
        """

        async def record() -> None:
            try:
                async with timeout(ttl):
                    await self._persist(name, partial(self._track, name, every, started_at))
            except (ConsensualError, TimeoutError) as error:
                text = 'the run of the job %r was not recorded, so it may be repeated: %s'
                logger.warning(text, name, reason_of(error))

        await self.holder.complete(record())

    async def _track(self, name: str, every: float, started_at: float | None) -> float:
        """Record a run, unless `started_at` is None. Return the seconds until the next one."""
        if (prefix := await self._find_prefix()) is None:
            return await self._track_elsewhere(name, every, started_at)
        request: dict[str, Any] = {'name': name, 'every': every}
        if started_at is not None:
            request['elapsed'] = max(0, get_running_loop().time() - started_at)
        try:
            response = await self._caller.execute(f'{prefix}job', request, timeout=self._seconds)
        except NotInUse:  # the caller has reached a node that is behind, or another cluster
            self._prefix = None
            return await self._track(name, every, started_at)
        return float(response['remaining'])

    async def _track_elsewhere(self, name: str, every: float, started_at: float | None) -> float:  # noqa: ARG002 - for subclasses
        """Do the same as `_track` in a cluster whose locks have no leases."""
        return 0.0


class NodeLocks(LockService):
    """The locks and jobs of a `Cluster`, for callers on one of its nodes."""

    def __init__(
        self, node: 'Node', seconds: float, open_timed: Callable[[str, float], Lease]
    ) -> None:
        super().__init__(node, node.lease_holder, seconds, open_timed)
        self._node = node

    async def _probe(self) -> str | None:
        status = self._node.status
        is_current = status.leader is not None and status.commit_index == status.last_index
        if not is_current and not has_leases(status.in_use):  # it may have started a moment ago
            await self._node.ensure_linearizable(timeout=self._seconds)
        return PREFIX if has_leases(self._node.status.in_use) else None
