"""The watches of a client: calls that wait on a node for a change, and outlast a failover."""

from asyncio import CancelledError

from consensual.http.client.calls import WINDOW, WatchInterrupted, check_name
from consensual.http.client.dispatcher import Dispatcher
from consensual.raft.calls.waiting import digest
from consensual.raft.errors import (
    TooManyWaiting,
)

WATCH_LIMIT = WINDOW // 2
"""Maximum number of watches of a client. The rest of `WINDOW` remains for other calls."""


SHORTEST_READ = 0.5
"""Seconds in which an interrupted watch may reach another node, even if its timeout is used up."""


class ClientWatches:
    """Waits for the results of queries and conditions, for one client."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._watch_count = 0

    async def next_result(
        self, name: str, text: str, seen: str, timeout: float, *, is_condition: bool
    ) -> str:
        """Wait for another result; see `NextResult`.

        A watch that waits has no deadline, and is not retried. After a problem, the present result
        is read instead, as any query is: with retries, for the rest of the timeout.
        """
        check_name(name)
        if self._watch_count >= WATCH_LIMIT:
            raise TooManyWaiting(
                f'this client has {WATCH_LIMIT} watches, which is the limit: share one watch '
                'between tasks, or use more clients'
            )
        self._watch_count += 1
        try:
            while True:
                remaining = timeout
                if seen:
                    try:
                        return await self._watch(name, text, seen, timeout, is_condition)
                    except WatchInterrupted as interruption:
                        remaining = max(timeout - interruption.elapsed, min(timeout, SHORTEST_READ))
                result = await self._watch(name, text, '', remaining, is_condition)
                if digest(result) != seen:
                    return result
        finally:
            self._watch_count -= 1

    async def _watch(
        self, name: str, text: str, seen: str, timeout: float, is_condition: bool
    ) -> str:
        call = self._dispatcher.start(
            'watch', name, text, timeout, seen=seen, is_condition=is_condition
        )
        try:
            result: str = await call.future
        except CancelledError:
            self._dispatcher.cancel(call)
            raise
        return result
