"""What the benchmarks with several processes share."""

import time
from typing import Any

from benchmarks.workers import Worker
from consensual.testing.free_ports import free_url


def free_port() -> int:
    port = free_url().port
    if port is None:
        raise SystemExit('no port is free')
    return port


def wait_for(name: str, condition: Any, seconds: float = 30) -> Any:
    """Call the condition until its result is true, and return that.

    Raises `SystemExit` after a timeout.
    """
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if result := condition():
            return result
        time.sleep(0.05)
    raise SystemExit(f'timed out after {seconds} s while waiting for {name}')


class Members:
    """A cluster in which each node is a worker process, which also generates the load."""

    def __init__(self) -> None:
        self.workers: list[Worker] = []

    def leader(self) -> Worker:
        """Return the leader, once exactly one node says that it is the leader."""

        def find() -> Worker | None:
            leaders = [worker for worker in self.workers if worker.call('is_leader')]
            return leaders[0] if len(leaders) == 1 else None

        leader: Worker = wait_for('a leader', find)
        return leader

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()
