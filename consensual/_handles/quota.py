"""Lets a conditional command wait, for a limited time, while the quota is used up.

Other conditions wait without a limit. This one cannot: if workers put jobs, all of them could wait
for the room that only they can make.
"""

from asyncio import CancelledError, Lock, get_running_loop, timeout_at
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from consensual._handles.backend import Backend
from consensual.machines.kv.quota import QuotaExceeded
from consensual.raft.built_in import BEYOND_QUOTA, HAS_ROOM
from consensual.raft.errors import ClusterError, ProcessorFailed


class CallTracker(NamedTuple):
    """The calls of one conditional command that have not ended; see `track_calls`."""

    backend: Backend
    action: str
    calls: set[object]

    def add(self, call: object, backend: Backend, action: str) -> None:
        """Record a call if it is one of that command, by any handle of the same cluster."""
        if action == self.action and backend.cluster_id == self.backend.cluster_id:
            self.calls.add(call)


tracked_calls = ContextVar[CallTracker | None]('tracked_calls', default=None)


async def wait_for_quota(
    call: Callable[[float | None], Awaitable[Any]],
    backend: Backend,
    timeout: float | None,
    action: str,
) -> Any:
    """Return the result of a conditional command. Repeat it if there is room after a refusal.

    call: takes the seconds for which it may wait for the condition, or None.
    timeout: that of the whole call. With None, the backend's counts from the first refusal.
    action: the name of the command.

    Raises the last refusal, and the other errors of `call`.
    """
    clock = get_running_loop().time
    start = clock()
    remaining = timeout
    deadline = None
    refusal = ''
    tracker = tracked_calls.get()
    if tracker is not None:
        tracker.add(call, backend, action)
    try:
        while True:
            try:
                return await call(remaining)
            except ProcessorFailed as failure:
                if failure.declared != BEYOND_QUOTA:
                    raise
                refusal = str(failure)
                if deadline is None:
                    deadline = clock() + backend.timeout if timeout is None else start + timeout
                if clock() >= deadline or not await _finds_room(backend, action, deadline):
                    raise
                remaining = None if timeout is None else max(0.0, deadline - clock())
    except (CancelledError, TimeoutError) as error:
        if refusal:  # so a worker knows why a job has reached its time limit
            error.__cause__ = QuotaExceeded(refusal)
        raise
    finally:
        if tracker is not None:
            tracker.calls.discard(call)


class _RoomWatch:
    """Lets the refused calls of one command share a watch. The one that has the lock runs it."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._times_found = 0

    async def wait(self, backend: Backend, action: str) -> None:
        times_found = self._times_found
        async with self._lock:
            results = backend.watch_query(HAS_ROOM, action)
            while self._times_found == times_found:
                if await anext(results):
                    self._times_found += 1


_watches = WeakValueDictionary[tuple[object, int, str], _RoomWatch]()
"""By event loop, id of a backend, and command. Each lasts while calls wait in it."""


async def _finds_room(backend: Backend, action: str, deadline: float) -> bool:
    watch = _watches.setdefault((get_running_loop(), id(backend), action), _RoomWatch())
    with suppress(TimeoutError, ClusterError):
        async with timeout_at(deadline):
            await watch.wait(backend, action)
            return True
    return False
