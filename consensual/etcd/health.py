"""Tracks which requests a member can currently serve, and answers etcd's health checks.

As in etcd, a member without a majority still serves requests that need only its local state.
However, it must have caught up at least once since startup, because its state is empty or stale
until the log has been replayed. Patroni (failover for PostgreSQL) would conclude from such a state
that it had lost its lock, and would stop its database.
"""

from asyncio import Event, Task, TimerHandle, create_task, get_running_loop, sleep, wait
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

from aiohttp import web

from consensual import raft
from consensual._net.messages import Handler
from consensual.etcd.errors import (
    NO_LEADER,
    NOT_FOUND,
    STOPPED,
    UNAVAILABLE,
    UNKNOWN,
    EtcdError,
    error_of,
)
from consensual.etcd.responses import alarms_of
from consensual.etcd.streams import OpenRequests, Send
from consensual.raft.errors import ConsensualError
from consensual.raft.guards.urls import is_among

LEADERLESS_TIMEOUT = 3.0
"""Seconds without a leader after which the calls of clients that require one are ended or rejected.
A normal election takes less time, so it does not interrupt these calls."""

RETRY_DELAY = 0.5
"""Seconds until a member that knows a leader tries again to confirm that it is up to date."""

Check = Callable[[], Awaitable[None]]
"""One check of `/livez` or `/readyz`. It fails by raising `EtcdError` or `ConsensualError`."""


class Health:
    """Follows the status of a node, between `start` and `close`.

    open_requests: closed when the node shuts down.
    with_leader: the streams of clients that require a leader (gRPC metadata `hasleader`). Closed
        after `LEADERLESS_TIMEOUT` without a leader, until a leader is known again.
    leader_changes: the number of terms in which the node has known a leader.
    cluster_id: the cluster in which the node has been up to date; None if it has not.
    """

    def __init__(self, node: 'raft.Node', open_requests: OpenRequests) -> None:
        self.with_leader = OpenRequests(NO_LEADER)
        self.leader_changes = 0
        self.cluster_id: str | None = None
        self._node = node
        self._open_requests = open_requests
        self._current_index = 0  # the applied index at the last call of `until_current`
        self._leader_term = 0  # the latest term that `leader_changes` has counted
        self._changed = Event()  # replaced after each change
        self._following: Task[None] | None = None
        self._confirming: Task[None] | None = None
        self._leaderless: TimerHandle | None = None

    def start(self) -> None:
        """Follow the node whenever it runs; do not start it. Does nothing if already started."""
        if self._following is None:
            self._following = create_task(self._follow())

    async def close(self) -> None:
        """Stop following the node."""
        tasks = [task for task in (self._following, self._confirming) if task is not None]
        self._following = self._confirming = None
        self._cancel_timer()
        for task in tasks:
            task.cancel()
        if tasks:
            await wait(tasks)

    async def _follow(self) -> None:
        while True:
            await self._node.client_sessions.until_running()
            try:
                async with aclosing(self._node.watch()) as statuses:
                    async for status in statuses:
                        self._handle_change(status)
            except ConsensualError:  # the node is being stopped
                await sleep(RETRY_DELAY)
            self._handle_change(self._node.status)

    def _handle_change(self, status: 'raft.NodeStatus') -> None:
        self._changed.set()
        self._changed = Event()
        if status.role == 'detached':
            self.cluster_id = None
        if status.leader is None:
            if self._leaderless is None:
                loop = get_running_loop()
                self._leaderless = loop.call_later(LEADERLESS_TIMEOUT, self.with_leader.close)
            return
        self._cancel_timer()
        self.with_leader.is_closed = False
        self.leader_changes += status.term != self._leader_term
        self._leader_term = status.term
        # Confirm now: when a client asks for the first local read, the majority may be lost.
        if self._confirming is None or self._confirming.done():
            self._confirming = create_task(self._confirm())

    def _cancel_timer(self) -> None:
        if self._leaderless is not None:
            self._leaderless.cancel()
            self._leaderless = None

    async def _confirm(self) -> None:
        while self._node.status.leader is not None:
            with suppress(ConsensualError):
                return await self.until_current()
            await sleep(RETRY_DELAY)
        return None

    async def until_current(self) -> None:
        """Wait until this node's own state may be read. Only the first time needs a majority.

        Raises `ConsensualError` if the node cannot serve requests now.
        """
        status = self._node.status
        if (
            status.role == 'detached'
            or status.cluster_id != self.cluster_id
            or status.applied_index < self._current_index  # the node was reset since
        ):
            await self._node.ensure_linearizable()
            status = self._node.status
            self.cluster_id = status.cluster_id
        self._current_index = status.applied_index

    # HTTP

    def why_unhealthy(self, *, is_serializable: bool, excluded: Collection[str]) -> str:
        """Return the field `reason` of etcd's `GET /health`; it is empty for a healthy member.

        is_serializable: the member needs no leader.
        excluded: the alarms to ignore.
        """
        for alarm in alarms_of(self._node):
            if alarm['alarm'] not in excluded:
                return f'ALARM {alarm["alarm"]}'
        return '' if is_serializable or self._node.status.leader is not None else 'RAFT NO LEADER'

    def probes(self) -> dict[str, Handler]:
        """Return the handlers of `/livez` and `/readyz`, and of each of their checks, by path."""
        groups: Mapping[str, Mapping[str, Check]] = {
            # Not `until_current`: a supervisor must not restart a member that waits for a majority.
            '/livez': {'serializable_read': self._check_running},
            '/readyz': {
                'data_corruption': self._check_intact,
                'serializable_read': self._check_local_read,
                'linearizable_read': self._check_read,
                'non_learner': self._check_voter,
            },
        }
        handlers: dict[str, Handler] = {}
        for path, checks in groups.items():
            handlers[path] = partial(_probe, checks)
            for name, check in checks.items():
                handlers[f'{path}/{name}'] = partial(_probe, {name: check})
        return handlers

    async def _check_running(self) -> None:
        if self._node.status.failure is not None:
            raise EtcdError(UNAVAILABLE, 'the node has stopped because of an error')

    async def _check_intact(self) -> None:
        if any(alarm['alarm'] == 'CORRUPT' for alarm in alarms_of(self._node)):
            raise EtcdError(UNAVAILABLE, 'alarm activated: CORRUPT')

    async def _check_local_read(self) -> None:
        self._open_requests.check()
        if self.cluster_id is None:
            raise EtcdError(UNAVAILABLE, 'the member has not caught up since its start')
        if self._node.client_sessions.is_stuck:  # with a hanging disk, reads may still succeed
            raise EtcdError(UNAVAILABLE, 'the member is stuck: see its status')

    async def _check_read(self) -> None:
        self.with_leader.check()
        await self._node.ensure_linearizable()

    async def _check_voter(self) -> None:
        status = self._node.status
        # Without a leader, a restarted voter cannot tell that its promotion was committed.
        is_joining = status.leader is not None and self._node.client_sessions.is_joining
        if is_joining or is_among(status.url, status.learners):
            raise EtcdError(UNAVAILABLE, 'not supported for learner')

    # gRPC

    async def check(self, value: Any) -> dict[str, Any]:
        """Respond to a gRPC health check; see `etcd.api.Call`."""
        status = self._status_of(value)
        if status == 'SERVICE_UNKNOWN':
            raise EtcdError(NOT_FOUND, "unknown service: use '' or 'liveness'")
        return {'status': status}

    async def watch(self, requests: AsyncIterator[Any], send: Send) -> None:
        """Send the response to a health check, now and after each change; see `Stream`."""
        value = await anext(requests)
        last = None
        async with self._open_requests.until_closed():
            while True:
                changed = self._changed
                status = self._status_of(value)
                if status != last:
                    await send({'status': status})
                last = status
                await changed.wait()

    def _status_of(self, value: Mapping[str, Any]) -> str:
        match value.get('service', ''):
            case 'liveness':
                return 'SERVING'
            case '':
                has_leader = self._node.status.leader is not None
                is_ready = has_leader and not self._open_requests.is_closed
                return 'SERVING' if is_ready else 'NOT_SERVING'
        return 'SERVICE_UNKNOWN'


async def _probe(checks: Mapping[str, Check], request: web.Request) -> web.StreamResponse:
    """Run the checks that `?exclude=` does not name. List them if one fails, or for `?verbose`."""
    excluded = request.query.getall('exclude', ())
    lines = ''
    has_failed = False
    for name, check in checks.items():
        if name in excluded:
            continue
        try:
            await check()
        except (EtcdError, ConsensualError) as error:
            # Anybody may ask, so use etcd's text, which names no node and no file.
            text = error if isinstance(error, EtcdError) else _public_text(error)
            lines = f'{lines}[-]{name} failed: {text}\n'
            has_failed = True
        else:
            lines += f'[+]{name} ok\n'
    if has_failed:
        return web.Response(status=503, text=lines + '\n')
    return web.Response(text=(lines if 'verbose' in request.query else '') + 'ok\n')


def _public_text(error: ConsensualError) -> str:
    translated = error_of(error)
    return str(translated) if translated.code != UNKNOWN else STOPPED
