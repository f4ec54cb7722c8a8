"""`LeaseHolder`: opens, renews and ends the leases of one node or client.

Leases with the same `ttl` form a group, which has a random name; see `schedule.state`. One command
renews all groups. The cluster counts `ttl` from the time of that command's entry, and the holder
from the moment before it sent the command. It gives up `holding.MARGIN` earlier still.

Renewing a group also renews leases in it that no block holds: an attempt to open one had an unknown
outcome, or an attempt to end one has failed. The latter is repeated after each renewal. If a group
may still have such a lease, its name is *retired*: new leases get another group, and the old one
expires after its last block.
"""

import logging
from asyncio import AbstractEventLoop, CancelledError, Task, get_running_loop, sleep, wait
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any, TypeVar

from consensual._host.scheduling import Timer
from consensual.raft.built_in import END_LEASE, MAX_LEASES, MAX_SECONDS, OPEN_LEASE, RENEW_LEASES
from consensual.raft.calls.holding import Holding, deadline_of
from consensual.raft.errors import (
    ClusterError,
    ConsensualError,
    InvalidParameters,
    LeaseLost,
    NotInUse,
    OutcomeUnknown,
    Overloaded,
    UnknownAction,
)
from consensual.raft.interfaces import Lease

RETRY_DELAY = 0.05
"""Seconds before a command that has failed is repeated."""

RELEASE_TIMEOUT = 1.0
"""Longest time, in seconds, for which leaving a block waits for the cluster."""

COMMAND_TIMEOUT = 5.0
"""Seconds for one attempt to open or end a lease."""

SLOW_ATTEMPTS = 2
"""How often a lease is opened again, because the response has used up most of its `ttl`."""

Result = TypeVar('Result')

logger = logging.getLogger('consensual')


@dataclass(slots=True, eq=False)
class _Group:
    """Leases that the cluster renews together. Times are those of the event loop.

    renewed_at: when the latest command that renewed the group was sent.
    blocks: for each lease whose body runs, what cancels that body.
    users: the number of these leases, and of those that are about to start or to end.
    unreleased: leases whose blocks are over, but that the cluster may still have.
    """

    id: int
    name: str
    ttl: float
    renewed_at: float
    next_renewal: float
    blocks: dict[int, Holding] = field(default_factory=dict)
    users: int = 0
    unreleased: set[int] = field(default_factory=set)
    is_lost: bool = False

    @property
    def deadline(self) -> float:
        """The time at which the holders give up, unless the group is renewed."""
        return -inf if self.is_lost else deadline_of(self.renewed_at, self.ttl)

    def extend(self, sent_at: float) -> None:
        """Record that a command which was sent at that time has renewed the group."""
        self.renewed_at = max(self.renewed_at, sent_at)
        self.next_renewal = max(self.next_renewal, self.renewed_at + self.ttl / 3)


def lease_lost(lease: int) -> ConsensualError:
    """Return the error for a block whose lease was not renewed in time."""
    return LeaseLost(
        f'the lease {lease} was not renewed in time, so another caller may have what it held: stop '
        'the work. Open a new lease, and check what was done before you repeat anything'
    )


def is_temporary(error: ConsensualError) -> bool:
    """Return whether a command may succeed if it is sent again."""
    return isinstance(error, ClusterError | OutcomeUnknown) and not isinstance(error, NotInUse)


async def wait_for_release(release: Task[None], deadline: float) -> None:
    """Wait a moment for a release, but not beyond the holder's deadline. The task goes on.

    A holder that could not renew cannot release either, and must get its error within the margin.
    """
    if (remaining := deadline - get_running_loop().time()) > 0:
        await wait([release], timeout=min(remaining, RELEASE_TIMEOUT))


class LeaseHolder:
    """Holds leases for the blocks of one node or client. Without a block, it sends nothing.

    execute: `Node.execute`, or the same method of a client.
    make_name: returns hexadecimal digits that no other process uses, as the name of a group.
    can_retry: returns whether to go on waiting for a lease after that error.
    """

    def __init__(
        self,
        execute: Callable[..., Awaitable[Any]],
        make_name: Callable[[], str],
        can_retry: Callable[[ConsensualError], bool] = is_temporary,
    ) -> None:
        self._execute, self.make_name, self.can_retry = execute, make_name, can_retry
        self._names: dict[float, str] = {}  # of the groups that new leases join, by `ttl`
        self._groups: dict[tuple[str, int], _Group] = {}  # those with users, unless they are lost
        self._opening = 0  # the number of attempts to open a lease that are on their way
        self._loop: AbstractEventLoop | None = None  # that of the groups
        self._timer: Timer | None = None  # for the next renewal or deadline; None without groups
        self._renewals: dict[Task[None], None] = {}  # in order, so that simulations repeat
        self._tasks: set[Task[Any]] = set()  # each ends with its command, at the latest by a stop

    def hold(self, ttl: float) -> AbstractAsyncContextManager[Lease]:
        """Hold a new lease while the body runs; see `Node.lease`."""
        if type(ttl) is bool or not isinstance(ttl, int | float) or not 0 < ttl <= MAX_SECONDS:
            raise InvalidParameters(
                f'invalid ttl {ttl!r}: pass a number of seconds above 0, at most {MAX_SECONDS:g}'
            )
        return self._hold(ttl)

    async def complete(self, work: Coroutine[Any, Any, None]) -> None:
        """Wait for work that must precede the end of a lease, for a moment even if cancelled."""
        task = self.start(work)
        try:
            await wait([task])
        except CancelledError:
            await wait([task], timeout=RELEASE_TIMEOUT)
            raise
        task.result()

    @asynccontextmanager
    async def _hold(self, ttl: float) -> AsyncIterator[Lease]:
        async with self.hold_for('a lease', ttl, lease_lost) as (lease, _):
            yield lease

    @asynccontextmanager
    async def hold_for(
        self, subject: str, ttl: float, on_loss: Callable[[int], ConsensualError]
    ) -> AsyncIterator[tuple[Lease, Holding]]:
        """Hold a new lease for something that is built on it, such as a lock.

        subject: see `Holding`.
        on_loss: returns the error to raise if the lease was not renewed in time.
        """
        lease, group = await self._open(ttl)
        holding = Holding(subject, lambda: group.deadline, partial(on_loss, lease))
        group.blocks[lease] = holding
        try:
            with holding:
                yield Lease(lease), holding
        finally:
            del group.blocks[lease]
            await wait_for_release(self._release(lease, group), group.deadline)

    # Opening.

    async def _open(self, ttl: float) -> tuple[int, _Group]:
        """Return a new lease and its group, however long the cluster has no leader."""
        clock = get_running_loop().time
        slow_attempts, has_warned = 0, False
        while True:
            sent_at = clock()
            attempt = self.start(self._try_to_open(ttl))
            try:
                await wait([attempt])  # unlike `await attempt`, a cancellation does not reach it
                opened = attempt.result()
            except CancelledError:
                await wait([self.start(self._undo(attempt))], timeout=RELEASE_TIMEOUT)
                raise
            except ConsensualError as error:
                if not self.can_retry(error):
                    raise
                if not has_warned:
                    has_warned = True
                    logger.warning('still waiting for a lease: %s', error)
                await sleep(RETRY_DELAY)
                continue
            if opened is None:
                raise Overloaded(
                    f'no lease was opened, because the cluster has {MAX_LEASES} already, which is '
                    'the limit: retry later, or let fewer callers hold one at a time'
                )
            lease, group = opened
            is_slow = clock() - sent_at > ttl * 2 / 3
            slow_attempts += is_slow
            if slow_attempts > SLOW_ATTEMPTS or not (is_slow or group.is_lost):
                return opened
            await wait([self._release(lease, group)], timeout=RELEASE_TIMEOUT)

    async def _try_to_open(self, ttl: float) -> tuple[int, _Group] | None:
        """Send one command. The caller must pass the result to `_release`, unless it is None."""
        if (name := self._names.get(ttl)) is None:
            name = self._names[ttl] = self.make_name()
        sent_at = get_running_loop().time()
        self._opening += 1
        try:
            request = {'group': name, 'ttl': ttl}
            opened = await self._execute(OPEN_LEASE, request, timeout=COMMAND_TIMEOUT)
        except (OutcomeUnknown, CancelledError):
            self._retire(name, ttl)
            raise
        except UnknownAction as error:
            if isinstance(error, NotInUse):
                raise
            raise NotInUse(
                'no lease was opened, because the node runs an earlier release: upgrade all members'
            ) from error
        finally:
            self._opening -= 1
        if opened is None:
            return None
        if self._loop is not get_running_loop():
            self._change_loop()
        lease, group_id = opened
        if (group := self._groups.get((name, group_id))) is None:
            group = _Group(group_id, name, ttl, sent_at, sent_at)
            group.is_lost = self._names.get(ttl) != name  # retired meanwhile: never renew it again
            if not group.is_lost:
                self._groups[name, group_id] = group
        group.users += 1
        group.extend(sent_at)
        self._plan()
        return lease, group

    async def _undo(self, attempt: 'Task[tuple[int, _Group] | None]') -> None:
        """End the lease that an attempt opens, because its caller was cancelled."""
        with suppress(ConsensualError):
            if (opened := await attempt) is not None:
                await wait([self._release(*opened)])

    def _change_loop(self) -> None:
        """Give up the groups of an earlier event loop, which was closed while it had some."""
        self._loop, self._timer = get_running_loop(), None
        for group in self._groups.values():
            group.is_lost = True
            self._retire(group.name, group.ttl)
        self._groups.clear()
        self._renewals = {}
        self._tasks = {task for task in self._tasks if task.get_loop() is self._loop}

    def _retire(self, name: str, ttl: float) -> None:
        if self._names.get(ttl) == name:
            del self._names[ttl]

    # Renewing.

    def _plan(self) -> None:
        """Set the timer. Without groups, end all that was done for them."""
        if self._groups:
            self._timer = self._timer or Timer(get_running_loop(), self._handle_timer)
            self._timer.set(min(min(it.next_renewal, it.deadline) for it in self._groups.values()))
            return
        if self._timer is not None:
            self._timer.set(None)
            self._timer = None
        for renewal in self._renewals:
            renewal.cancel()
        if not self._opening:
            self._names.clear()

    def _handle_timer(self) -> None:
        now = get_running_loop().time()
        for group in [each for each in self._groups.values() if each.deadline <= now]:
            self._lose(group)
        groups = [*self._groups.values()]
        if any(group.next_renewal <= now for group in groups):
            for group in groups:
                group.next_renewal = now + group.ttl / 3
            renewal = self.start(self._renew(groups))
            self._renewals[renewal] = None
            renewal.add_done_callback(self._renewals.pop)
        self._plan()

    async def _renew(self, groups: list[_Group]) -> None:
        clock = get_running_loop().time
        sent_at, names = clock(), [group.name for group in groups]
        try:
            seconds = min(group.ttl for group in groups) / 3
            ids = await self._execute(RENEW_LEASES, names, timeout=seconds)
        except ConsensualError:  # the groups may still be renewed before their deadlines
            for group in groups:
                group.next_renewal = min(group.next_renewal, clock() + RETRY_DELAY)
            return self._plan()
        for group, group_id in zip(groups, ids, strict=True):
            if group.is_lost or not group.users:
                continue
            if group_id != group.id:
                self._lose(group)
                continue
            group.extend(sent_at)
            unreleased, group.unreleased = group.unreleased, set()
            group.users += len(unreleased)
            for lease in sorted(unreleased):
                self._release(lease, group)
        return self._plan()

    def _lose(self, group: _Group) -> None:
        """Cancel the bodies of a group's blocks, and renew it no more."""
        group.is_lost = True
        self._retire(group.name, group.ttl)
        del self._groups[group.name, group.id]
        for holding in group.blocks.values():
            holding.lose()

    # Ending.

    def _release(self, lease: int, group: _Group) -> Task[None]:
        """Begin to end a lease. If that fails, it is repeated after a renewal, or it expires.

        Callers wait for the task with `wait`, so it goes on after a timeout or a cancellation.
        """

        async def send() -> None:
            request = {'group': group.name, 'lease': lease}
            await self._execute(END_LEASE, request, timeout=COMMAND_TIMEOUT)

        def end(task: Task[None]) -> None:
            if error := 'cancelled' if task.cancelled() else task.exception():
                logger.info('the lease %d was not released, and will end later: %s', lease, error)
                group.unreleased.add(lease)
            group.users -= 1
            if not group.users and not group.is_lost:
                if group.unreleased:
                    self._lose(group)
                else:
                    del self._groups[group.name, group.id]
                self._plan()

        task = self.start(send())
        task.add_done_callback(end)
        return task

    def start(self, work: Coroutine[Any, Any, Result]) -> Task[Result]:
        """Run work that may outlast its caller. It must end when the node or client stops."""
        task = get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task
