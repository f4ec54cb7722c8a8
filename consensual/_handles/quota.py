"""Lets a conditional command wait, for a limited time, while the quota is used up.

Other conditions wait without a limit. This one cannot: if workers put jobs, all of them could wait
for the room that only they can make.

A handler that has already put a job into the same other queue waits longer. If it gave up, its next
attempt would fill the next free place with that job again, and the pipeline would never drain.
"""

from asyncio import (
    FIRST_COMPLETED,
    CancelledError,
    Future,
    Lock,
    create_task,
    current_task,
    get_running_loop,
    run_coroutine_threadsafe,
    sleep,
    timeout_at,
    wait,
    wrap_future,
)
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary

from consensual._handles.backend import Backend
from consensual.machines.kv.quota import QuotaExceeded
from consensual.raft.built_in import BEYOND_QUOTA, HAS_ROOM
from consensual.raft.errors import ClusterError, ProcessorFailed

PATIENCE = 300.0
"""Seconds for which a call waits for room if giving up would repeat earlier calls."""

RETRY_DELAY = 1.0
"""Seconds after which such a call watches for room again, if that has failed."""

_Call = Callable[[float | None], Awaitable[Any]]

_Part = tuple[object, str]
"""The id of a cluster, and the path of a part in it."""


def _part_of(backend: Backend, action: str) -> _Part:
    return backend.cluster_id, action.rpartition('.')[0]


def _name_of(action: str) -> str:
    return action.rpartition('.')[2]


class CallTracker:
    """Knows what the tasks of a worker add to parts, by any handle; see `track_calls`.

    calls: those for the worker's own part that have not ended.
    """

    def __init__(
        self,
        backend: Backend,
        action: str,
        also: Iterable[str],
        attempt: ContextVar[Future[None]] | None,
    ) -> None:
        self.calls = set[object]()
        self._backend = backend
        self._action = action
        self._names = {_name_of(action), *also}
        self._attempt = attempt
        self._added_to = WeakKeyDictionary[Future[None], set[_Part]]()  # by attempt

    def add(self, call: object, backend: Backend, action: str) -> None:
        """Record a call if it is a tracked one for the worker's own part."""
        if _name_of(action) in self._names and self._is_own(backend, action):
            self.calls.add(call)

    async def record_success(
        self, call: _Call, backend: Backend, action: str, timeout: float | None
    ) -> Any:
        """Return the result of a call, and record that the caller's attempt has applied it."""
        result = await call(timeout)
        attempt = self._find_attempt(action)
        if attempt is not None and not self._is_own(backend, action):
            self._added_to.setdefault(attempt, set()).add(_part_of(backend, action))
        return result

    def find_attempt_at_stake(self, backend: Backend, action: str) -> Future[None] | None:
        """Return the caller's attempt if it runs, and has already added to that other part."""
        attempt = self._find_attempt(action)
        if attempt is None or attempt.done():
            return None
        task = current_task()
        if task is not None and task.cancelling():  # the call is a part of its cleanup
            return None
        has_added = _part_of(backend, action) in self._added_to.get(attempt, ())
        return attempt if has_added else None

    def _find_attempt(self, action: str) -> Future[None] | None:
        if self._attempt is None or _name_of(action) not in self._names:
            return None
        return self._attempt.get(None)

    def _is_own(self, backend: Backend, action: str) -> bool:
        return _part_of(backend, action) == _part_of(self._backend, self._action)


tracked_calls = ContextVar[CallTracker | None]('tracked_calls', default=None)


async def wait_for_quota(
    call: _Call,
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
    refusal = ''
    tracker = tracked_calls.get()
    if tracker is not None:
        call = partial(tracker.record_success, call, backend, action)
        tracker.add(call, backend, action)
    try:
        while True:
            try:
                return await call(remaining)
            except ProcessorFailed as failure:
                if failure.declared != BEYOND_QUOTA:
                    raise
                if timeout is None and not refusal:
                    start = clock()
                refusal = str(failure)
                remaining = await _wait_after(failure, backend, action, start, timeout)
    except (CancelledError, TimeoutError) as error:
        if refusal:  # so a worker knows why a job has reached its time limit
            error.__cause__ = QuotaExceeded(refusal)
        raise
    finally:
        if tracker is not None:
            tracker.calls.discard(call)


async def _wait_after(
    refusal: ProcessorFailed, backend: Backend, action: str, start: float, timeout: float | None
) -> float | None:
    """Wait for room, and return what is left of the call's own timeout. Or raise the refusal."""
    clock = get_running_loop().time
    deadline = start + (backend.timeout if timeout is None else timeout)
    if clock() < deadline and await _finds_room(backend, action, deadline):
        return None if timeout is None else max(0.0, deadline - clock())
    if timeout is None and await _finds_room_for_handler(backend, action, start + PATIENCE):
        return None
    raise refusal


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


async def _finds_room(backend: Backend, action: str, deadline: float | None) -> bool:
    watch = _watches.setdefault((get_running_loop(), id(backend), action), _RoomWatch())
    with suppress(TimeoutError, ClusterError):
        async with timeout_at(deadline):
            await watch.wait(backend, action)
            return True
    return False


async def _finds_room_for_handler(backend: Backend, action: str, deadline: float) -> bool:
    """Like `_finds_room`, while an attempt is at stake. This outlasts outages."""
    tracker = tracked_calls.get()
    attempt = None if tracker is None else tracker.find_attempt_at_stake(backend, action)
    seconds = deadline - get_running_loop().time()
    if attempt is None or seconds <= 0:
        return False
    # A plain handler calls by a blocking handle, which may have another event loop than its worker.
    end = wrap_future(run_coroutine_threadsafe(wait([attempt]), attempt.get_loop()))
    room = create_task(_wait_for_room(backend, action))
    either: list[Future[Any]] = [end, room]
    try:
        await wait(either, timeout=seconds, return_when=FIRST_COMPLETED)
        return room.done() and room.result()
    finally:
        end.cancel()
        room.cancel()


async def _wait_for_room(backend: Backend, action: str) -> bool:
    while not await _finds_room(backend, action, None):  # noqa: ASYNC110 - only after an error
        await sleep(RETRY_DELAY)
    return True
