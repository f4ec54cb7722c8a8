"""Whether the node can serve requests: for health checks, and for clients that require a leader."""

from asyncio import Event, TimerHandle, get_running_loop
from collections.abc import AsyncIterator, Mapping
from typing import Any, Optional

from consensual import raft
from consensual.http.etcd.errors import NO_LEADER, NOT_FOUND, EtcdError
from consensual.http.etcd.streams import OpenRequests, Send

LEADERLESS_TIMEOUT = 3.0
"""Seconds without a leader after which the calls of clients that require one are ended or refused.
A normal election takes less time, so it does not interrupt these calls."""


class Health:
    """The health of one node.

    open_requests: closed when the node shuts down.
    with_leader: the streams of clients that require a leader (gRPC metadata `hasleader`). Closed
        after `LEADERLESS_TIMEOUT` without a leader, until a leader is known again.
    """

    def __init__(self, node: 'raft.Node', open_requests: OpenRequests) -> None:
        self.with_leader = OpenRequests(NO_LEADER)
        self._node = node
        self._open_requests = open_requests
        self._changed = Event()  # replaced after each change

    async def observe(self) -> None:
        """Follow the status of the node until it stops."""
        timer: Optional[TimerHandle] = None
        try:
            async for status in self._node.watch():
                self._changed.set()
                self._changed = Event()
                if status.leader is not None:
                    self.with_leader.is_closed = False
                    if timer is not None:
                        timer.cancel()
                    timer = None
                elif timer is None:
                    loop = get_running_loop()
                    timer = loop.call_later(LEADERLESS_TIMEOUT, self.with_leader.close)
        finally:
            if timer is not None:
                timer.cancel()

    async def check(self, value: Any) -> dict[str, Any]:
        """Answer a health check; see `http.etcd.api.Call`."""
        status = self._status_of(value)
        if status == 'SERVICE_UNKNOWN':
            raise EtcdError(NOT_FOUND, "unknown service: use '' or 'liveness'")
        return {'status': status}

    async def watch(self, requests: AsyncIterator[Any], send: Send) -> None:
        """Send the answer to a health check, now and after each change; see `Stream`."""
        value, last = await anext(requests), None
        async with self._open_requests.until_closed():
            while True:
                changed, status = self._changed, self._status_of(value)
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
