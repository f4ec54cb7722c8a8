"""`hold`: acquires a lock of a cluster, renews it during an `async with` body, and releases it.

`hold` has the timing and the retries. A `Lease` sends the commands, which depend on the state
machine that keeps the locks. See `api` for the public methods.

These locks have expiry times of their own, and are not the leases of `Node.lease`. They are for a
`KeyValueStore`, and for clusters before protocol version 3; see `service` for all others.
"""

import logging
from abc import ABC, abstractmethod
from asyncio import (
    CancelledError,
    Task,
    Timeout,
    create_task,
    get_running_loop,
    shield,
    sleep,
    timeout,
    timeout_at,
)
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any
from uuid import uuid4

from consensual._host.logs import describe_error
from consensual.raft.errors import (
    ClusterError,
    ConsensualError,
    LockLost,
    NotMember,
    OutcomeUnknown,
    UnknownAction,
)

if TYPE_CHECKING:  # a client does not need the code of a node
    from consensual.machines import Lock
    from consensual.raft import Node

RETRY_DELAY = 0.05
"""Seconds between two checks of the local replica of a lock, and before a command is repeated."""

RELEASE_TIMEOUT = 1.0
"""Longest time, in seconds, to release a lock. After that, it is left to expire."""

REASON_LIMIT = 200
"""Longest text of an error in the log, in characters."""

PREFIX = '@locks.'
"""Precedes the names of the commands of `Lock` in the log of a `Cluster`."""

ACQUIRE = f'{PREFIX}acquire'
"""The command that acquires a lock of a `Cluster`."""

logger = logging.getLogger('consensual')


class Lease(ABC):
    """One caller's lease of a lock.

    name: the name of the lock.
    ttl: seconds after which another caller can get the lock, unless it is renewed.
    timeout: seconds for one attempt to acquire it.
    owner: a unique id of the caller.
    token: the fencing token, valid once the lock is acquired; see `Locks.lock`.
    """

    def __init__(self, name: str, ttl: float, timeout: float) -> None:
        self.name, self.ttl, self.timeout = name, ttl, timeout
        self.owner = uuid4()
        self.token = 0

    @abstractmethod
    async def acquire(self) -> bool:
        """Try to acquire the lock, and set the token. Return False if another caller has the lock.

        This can be repeated if the outcome is unknown.
        """

    @abstractmethod
    async def wait_until_free(self) -> None:
        """Wait until it may be this caller's turn. This writes nothing to the log."""

    @abstractmethod
    async def leave(self) -> None:
        """Leave the queue of waiting callers. Free the lock if an unconfirmed attempt got it."""

    @abstractmethod
    async def renew(self) -> bool:
        """Let the lease last for `ttl` seconds from now. Return False if it has ended already."""

    @abstractmethod
    async def release(self) -> None:
        """End the lease."""

    def is_final(self, error: ConsensualError) -> bool:
        """Return whether an attempt to acquire the lock must not be repeated after that error."""
        return not isinstance(error, (ClusterError, OutcomeUnknown))

    async def alternative(self, error: UnknownAction) -> 'Lease':
        """Return another kind of lease, as the cluster lacks these commands; or raise `error`."""
        raise error


class LockLease(Lease):
    """A lease of a lock in the state machine `machines.Lock`.

    execute: `Node.execute`, or the same method of a client.
    prefix: precedes the names of the commands.
    """

    poll_interval = RETRY_DELAY
    """Seconds between two calls of `read`."""

    def __init__(
        self,
        execute: Callable[..., Awaitable[Any]],
        timeout: float,
        name: str,
        ttl: float,
        *,
        prefix: str = PREFIX,
    ) -> None:
        super().__init__(name, ttl, timeout)
        self.prefix = prefix
        self.remaining = 0.0  # seconds until the lock may be free, as the last `acquire` reported
        self.queue_name = ''  # this caller's name in the queue; '' while it does not use the queue
        self._execute = execute

    @abstractmethod
    async def read(self) -> tuple[float, float] | None:
        """Read one replica of the lock. Return when this caller can get the lock, and the time.

        The second value is the time of the latest command in that replica. Both are in seconds of
        the cluster's clock. Return None if the caller should try now.
        """

    @abstractmethod
    async def find_protocol_version(self) -> str:
        """Return `NodeStatus.in_use`, such as 'consensual 2', of the node that gets commands."""

    async def acquire(self) -> bool:
        """See `Lease`."""
        # Queues exist from protocol version 2 on. '' means that the node does not report a version.
        if not self.queue_name and await self.find_protocol_version() not in ('', 'consensual 1'):
            self.queue_name = self.owner.hex
        command = 'join_queue' if self.queue_name else 'acquire'
        request = {'name': self.name, 'owner': self.owner.hex, 'ttl': self.ttl}
        response = await self._execute(f'{self.prefix}{command}', request, timeout=self.timeout)
        self.token, self.remaining = response['token'], response['remaining']
        return bool(response['acquired'])

    async def wait_until_free(self) -> None:
        """See `Lease`. `read` may be out of date, so only `acquire` shows that the lock is free."""
        clock = get_running_loop().time
        last_end, free_at = 0.0, 0.0
        while True:
            await sleep(self.poll_interval)
            lease = await self.read()
            if lease is None:
                return
            end, time = lease
            if end != last_end:  # the lease is new, or was renewed
                last_end, free_at = end, clock() + end - time
            if free_at <= clock():
                return

    async def leave(self) -> None:
        """See `Lease`."""
        if self.queue_name:
            request = {'name': self.name, 'owner': self.queue_name}
            await self._execute(f'{self.prefix}leave_queue', request, timeout=RELEASE_TIMEOUT)

    async def renew(self) -> bool:
        """See `Lease`."""
        request = {'name': self.name, 'token': self.token, 'ttl': self.ttl}
        response = await self._execute(f'{self.prefix}renew', request, timeout=self.ttl / 3)
        return bool(response['renewed'])

    async def release(self) -> None:
        """See `Lease`."""
        request = {'name': self.name, 'token': self.token}
        await self._execute(f'{self.prefix}release', request, timeout=RELEASE_TIMEOUT)


class NodeLease(LockLease):
    """A lease of a lock of a `Cluster`, for a caller on one of its nodes.

    locks: the node's replica of the locks.
    """

    def __init__(self, node: 'Node', locks: 'Lock', timeout: float, name: str, ttl: float) -> None:
        super().__init__(node.execute, timeout, name, ttl)
        self._node, self._locks = node, locks

    async def read(self) -> tuple[float, float] | None:
        """Read the replica of this node."""
        if self._node.status.role == 'detached':  # stopped or removed, so the next command fails
            return None
        end = self._locks.lease_end(self.name, self.queue_name)
        return None if end is None else (end, self._locks.time)

    async def find_protocol_version(self) -> str:
        """See `LockLease`."""
        return self._node.status.in_use

    def is_final(self, error: ConsensualError) -> bool:
        """See `Lease`. `NotMember` is final, unless the node waits to be added again."""
        if isinstance(error, NotMember):
            return not self._node.status.awaits_readmission
        return super().is_final(error)


@asynccontextmanager
async def hold(
    open_lease: Callable[[], Lease], on_wait: Callable[[], None] = lambda: None
) -> AsyncIterator[int]:
    """Wait for a lock, and hold it while the body runs; see `Locks.lock`.

    open_lease: returns a new lease. It is a function because the result of `hold` can decorate a
        coroutine function, and then each call needs a lease of its own.
    on_wait: called whenever the lock turns out not to be free.
    """
    lease, expires_at = await _acquire(open_lease(), on_wait)
    try:
        if expires_at <= get_running_loop().time():  # the response to the command came too late
            raise lock_lost(lease.name)
        # The body is cancelled when the time runs out, in the same way as by `asyncio.timeout`.
        async with timeout_at(expires_at) as limit:
            renewal = create_task(_renew(lease, limit))
            try:
                yield lease.token
            finally:
                renewal.cancel()
        # The body can also end normally after that time: it blocked the event loop, or it caught
        # the cancellation.
        held_until = limit.when()
        if held_until is not None and held_until <= get_running_loop().time():
            raise lock_lost(lease.name)
    except TimeoutError as error:
        if limit.expired():
            raise lock_lost(lease.name) from error
        raise
    finally:
        # If the caller is cancelled now, the release continues in the background.
        await shield(create_task(_release(lease)))


def reason_of(error: BaseException) -> str:
    """Return an error as a short text for the log, without line breaks and control characters."""
    return repr(f'{type(error).__name__}: {describe_error(error, str)}'[:REASON_LIMIT])


def lock_lost(name: str) -> LockLost:
    """Return the error for a lock that was not renewed in time."""
    return LockLost(
        f'the lock {name!r} was not renewed in time, so another caller may have it now: stop '
        'the work. Acquire the lock again, and check what was done before you repeat anything'
    )


async def _acquire(lease: Lease, on_wait: Callable[[], None]) -> tuple[Lease, float]:
    """Wait until the lock is free, and acquire it.

    Return the lease, and the time of the event loop until which it lasts without a renewal.
    """
    has_warned = False
    pause = 0.0
    call: Task[bool] | None = None
    while True:
        try:
            if pause:
                await sleep(pause)
                pause = 0.0
            sent_at = get_running_loop().time()
            call = create_task(lease.acquire())
            if not await shield(call):
                on_wait()
                await lease.wait_until_free()
            elif get_running_loop().time() - sent_at <= max(lease.timeout, lease.ttl / 3):
                # The cluster started the lease after `sent_at`, so it lasts at least this long.
                return lease, sent_at + lease.ttl
            # Otherwise a capture has paused the node, and little may be left of the lease. Another
            # attempt renews it.
        except CancelledError:
            await shield(create_task(_give_up(lease, call)))
            raise
        except ConsensualError as error:
            # `NotInUse` is both an `UnknownAction` and a `ClusterError`. It is temporary: the
            # caller has reached another node, which is behind. So it needs no other kind of lease.
            if isinstance(error, UnknownAction) and not isinstance(error, ClusterError):
                lease = await lease.alternative(error)
                continue
            if lease.is_final(error):
                raise
            if not has_warned:
                has_warned = True
                logger.warning('still waiting for the lock %r: %s', lease.name, reason_of(error))
            pause = RETRY_DELAY


async def _give_up(lease: Lease, call: Task[bool] | None) -> None:
    """Release the lock or leave the queue, because the caller was cancelled.

    call: the latest attempt to acquire the lock. It may still be running, and may get the lock.
    """
    with suppress(ConsensualError, TimeoutError):
        async with timeout(RELEASE_TIMEOUT):
            is_acquired = False
            if call is not None:
                with suppress(ConsensualError):
                    is_acquired = await call
            await (lease.release() if is_acquired else lease.leave())


async def _renew(lease: Lease, limit: Timeout) -> None:
    """Renew the lease until this task is cancelled, and postpone `limit` accordingly."""
    clock = get_running_loop().time
    delay = lease.ttl / 3
    while True:
        await sleep(delay)
        sent_at = clock()
        try:
            is_renewed = await lease.renew()
        except ConsensualError:  # the lease may still be renewed before `limit`
            delay = RETRY_DELAY
            continue
        if limit.expired():  # too late: the body was cancelled already, but is still running
            return
        if not is_renewed:  # the lease has ended, so cancel the body now
            return limit.reschedule(clock())
        limit.reschedule(sent_at + lease.ttl)
        delay = lease.ttl / 3


async def _release(lease: Lease) -> None:
    try:
        await lease.release()
    except ConsensualError as error:
        logger.info(
            'the lock %r was not released, and will expire: %s', lease.name, reason_of(error)
        )
