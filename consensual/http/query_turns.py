"""Shares the time of the event loop between the queries of all clients of a node.

A turn is one iteration of the loop, which runs everything that is ready. Without a limit, if 200
clients send 50 queries each, the node could send no heartbeat until all queries are done.
"""

from asyncio import Future, get_running_loop
from collections import deque
from time import perf_counter
from typing import Optional

MAX_LOOP_TIME = 0.005
"""Seconds for which queries may block the event loop at a time."""

TASK_LIMIT = 50
"""Tasks that queries may start or cancel in one turn. They run later, so they cannot be timed."""


class QueryTurns:
    """Decides which queries may begin in the present turn of the event loop."""

    def __init__(self) -> None:
        self._end: Optional[float] = None  # when the turn's time is up; None until its first query
        self._tasks = 0
        self._waiting: deque[Future[None]] = deque()
        # Queries that were woken, but found the turn full. They come first in the next turn.
        self._again: list[Future[None]] = []
        self._is_scheduled = False

    def has_room(self) -> bool:
        """Return whether another query may begin in this turn. The first one always may."""
        now = perf_counter()
        if self._end is None:
            self._end = now + MAX_LOOP_TIME
            self._schedule()
        return now < self._end and self._tasks < TASK_LIMIT

    def count_task(self) -> None:
        """Count a task that a query starts, or that is cancelled."""
        self._tasks += 1

    async def wait(self) -> None:
        """Wait until a query may begin. Queries that have waited longer begin first."""
        if not self._waiting and self.has_room():
            return
        future: Future[None] = get_running_loop().create_future()
        self._waiting.append(future)
        self._schedule()
        await future
        while not self.has_room():
            future = get_running_loop().create_future()
            self._again.append(future)
            await future

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            get_running_loop().call_soon(self._begin_turn)

    def _begin_turn(self) -> None:
        self._end, self._tasks, self._is_scheduled = None, 0, False
        self._waiting.extendleft(reversed(self._again))
        self._again.clear()
        for _ in range(min(TASK_LIMIT, len(self._waiting))):
            future = self._waiting.popleft()
            if not future.done():
                future.set_result(None)
        if self._waiting:
            self._schedule()
