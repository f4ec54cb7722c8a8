"""The watches of a client: calls that wait on a node for a change, and outlast a failover."""

from asyncio import CancelledError
from collections.abc import Awaitable, Callable
from typing import Any

from consensual.http.client.calls import WINDOW, WatchInterrupted, check_name
from consensual.http.client.dispatcher import Dispatcher
from consensual.raft.calls.places import Places, WaitKind
from consensual.raft.calls.waiting import digest
from consensual.raft.errors import NoLeader, TooManyWaiting

WATCH_LIMIT = WINDOW // 2
"""Maximum number of waiting calls of each kind that a client has on its node; see `places`."""


SHORTEST_READ = 0.5
"""Minimum seconds for an interrupted watch to reach another node, even past its timeout.

A watch whose whole timeout is shorter than this gets that timeout instead.
"""


class ClientWatches:
    """Waits for the results of queries and conditions, for one client."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._places = Places()

    async def next_result(
        self, name: str, text: str, seen: str, timeout: float, *, kind: WaitKind
    ) -> str:
        """Wait until the result's digest differs from `seen`, and return it; see `NextResult`.

        A watch that waits has no deadline, and is not retried. If it is interrupted, the current
        result is read instead, as any query is: with retries, for the rest of the timeout.
        """
        check_name(name)
        if not seen:
            return await self._watch(name, text, '', timeout, kind)
        if not self._places.take(kind, len(text), WATCH_LIMIT):
            raise _too_many(kind)
        try:
            while True:
                try:
                    return await self._watch(name, text, seen, timeout, kind)
                except WatchInterrupted as interruption:
                    remaining = max(timeout - interruption.elapsed, min(timeout, SHORTEST_READ))
                result = await self._watch(name, text, '', remaining, kind)
                if digest(result) != seen:
                    return result
                # Unlike a query, a condition can be read on a node without a leader.
                if kind != 'watch' and self._dispatcher.tracker.has_lacked_leader(timeout):
                    raise NoLeader(
                        f'the client has found no leader for {timeout:g} s: check that a majority '
                        'of the voters is running'
                    )
        finally:
            self._places.free(kind, len(text))

    async def _watch(self, name: str, text: str, seen: str, timeout: float, kind: WaitKind) -> str:
        call = self._dispatcher.start('watch', name, text, timeout, seen=seen, wait_kind=kind)
        try:
            result: str = await call.future
        except CancelledError:
            self._dispatcher.cancel(call)
            raise
        return result


class KeyPolls:
    """Sends the polls of one watch of keys, and ends the watch if its cluster is replaced.

    A cluster that starts empty, or from the same backup again, gives the old revisions to other
    changes. Its store cannot tell that a watcher's revision is foreign, and would skip changes.

    `_cluster`: the id of the cluster that the watcher's revision belongs to; '' if not known yet.
    """

    def __init__(self, query: Callable[..., Awaitable[Any]], dispatcher: Dispatcher) -> None:
        self._query = query
        self._dispatcher = dispatcher
        self._cluster = dispatcher.last_cluster

    async def poll(self, name: str, parameters: dict[str, Any], *, timeout: float) -> Any:
        """Return the result of the store's query `changes`, or an error as for a compaction."""
        if not self._cluster:  # learn it now: another cluster may respond to a long poll
            parameters = parameters | {'wait': 0}
        result = await self._query(name, parameters, timeout=timeout)
        cluster = self._dispatcher.last_cluster
        if not self._cluster or parameters['since'] is None:
            self._cluster = cluster
        if cluster != self._cluster:
            return {'error': 'replaced'}
        return result


def _too_many(kind: WaitKind) -> TooManyWaiting:
    if kind == 'watch':
        return TooManyWaiting(
            f'this client has {WATCH_LIMIT} watches, which is the limit: share one watch between '
            'tasks, or use more clients'
        )
    return TooManyWaiting(
        f'this client is waiting for {WATCH_LIMIT} different conditions, which is the limit: wait '
        'for fewer at a time, or use more clients'
    )
