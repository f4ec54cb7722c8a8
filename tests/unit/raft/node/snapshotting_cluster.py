"""`SnapshottingCluster`: takes snapshots often, and lets a test decide how long encoding takes."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from tests.support.cluster import NodeCluster

SNAPSHOT_EVERY = 8
"""Number of entries between two snapshots, unless a test passes `snapshot_every`."""


class PausableExecutor:
    """Executor that runs each function in the calling thread: immediately, or when a pause ends.

    The running loop uses it in place of all other executors. Nodes encode and decode snapshots in
    threads of their own. Virtual time does not advance while a function runs.
    """

    def __init__(self) -> None:
        self.is_paused = False
        self.held_back: list[Callable[[], None]] = []
        setattr(asyncio.get_running_loop(), 'run_in_executor', self.run)  # noqa: B010 - for mypy

    def run(self, _: Any, function: Callable[..., Any], *args: Any) -> 'asyncio.Future[Any]':
        """Run the function now, or when the pause ends."""
        future: Future[Any] = Future()

        def work() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(function(*args))
                except BaseException as error:  # noqa: BLE001 - the caller gets it from the future
                    future.set_exception(error)

        self.held_back.append(work)
        if not self.is_paused:
            self.resume()
        return asyncio.wrap_future(future)

    def pause(self) -> None:
        """Hold back the functions that are submitted from now on, until `resume()`."""
        self.is_paused = True

    def resume(self) -> None:
        """Run the functions that were held back. Run later functions immediately."""
        self.is_paused = False
        held_back, self.held_back = self.held_back, []
        for work in held_back:
            work()


class SnapshottingCluster(NodeCluster):
    """Cluster whose nodes take a snapshot after every few entries.

    executor: encodes and decodes the snapshots.
    """

    def __init__(self, names: str = 'abc', **options: Any) -> None:
        super().__init__(names, **{'snapshot_every': SNAPSHOT_EVERY, **options})
        self.executor = PausableExecutor()

    async def fill(self, name: str, count: int = 3 * SNAPSHOT_EVERY) -> None:
        """Execute `count` commands on a node; by default enough for several snapshots."""
        for number in range(count):
            await self[name].execute('add', number)
