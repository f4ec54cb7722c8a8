"""Worker: the cost of forming a cluster in memory, and of a lone command. Arguments: [ORIGINAL].

ORIGINAL is a directory with consensual 0.2.3, to measure instead of this checkout. That version's
calls return before they have taken effect, so each step waits for its effect.
"""

import asyncio
import json
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

IS_ORIGINAL = len(sys.argv) > 1
sys.path[:0] = sys.argv[1:]

from yarl import URL  # noqa: E402

from consensual.raft import Node, communication  # noqa: E402

HEARTBEAT = 0.1
"""Seconds: this library's default."""

COMMANDS = 10


class Trio:
    """Three nodes, of which the first becomes the leader."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._applied = asyncio.Event()
        self._replied = asyncio.Event()
        self._network: dict[str, Node] = {}
        self.nodes = [self._create_node(number) for number in range(3)]

    def _create_node(self, number: int) -> Node:
        url = URL(f'http://127.0.0.1:{6000 + number}')
        replied = self._replied

        class NotifyingSender(communication.Sender):
            async def send(self, **call: Any) -> Any:
                reply = await super().send(**call)
                replied.set()
                return reply

        def put(caller: int) -> None:
            if IS_ORIGINAL and caller == number:  # it runs processors in a thread
                self._loop.call_soon_threadsafe(self._applied.set)

        sender = (NotifyingSender if IS_ORIGINAL else communication.Sender)([url], self._network)
        node = Node.from_url(url, processors={'put': put}, sender=sender, heartbeat=HEARTBEAT)
        communication.Receiver(node, self._network).start()
        return node

    async def form(self) -> None:
        """Return once all three nodes are voters."""
        leader, *others = self.nodes
        check(await leader.solo())
        check(await leader.attach_nodes([node.url for node in others]))
        while IS_ORIGINAL and not self._is_original_formed():
            self._replied.clear()
            await self._replied.wait()

    def _is_original_formed(self) -> bool:
        clusters = [node._cluster for node in self.nodes]  # noqa: SLF001 - 0.2.3 has no status
        return all(cluster.stable and len(cluster.nodes_ids) == 3 for cluster in clusters)

    async def enqueue(self, number: int) -> None:
        """Send a command to the node with that number; return once that node has applied it."""
        self._applied.clear()
        check(await self.nodes[number].enqueue('put', number))
        if IS_ORIGINAL:
            await self._applied.wait()


def check(error: str | None) -> None:
    if error is not None:
        raise SystemExit(error)


async def measure() -> dict[str, tuple[float, float]]:
    """Return the CPU time and the elapsed time of each step of a new cluster, in milliseconds."""
    figures = {}

    @contextmanager
    def step(name: str, times: int = 1) -> Iterator[None]:
        cpu, begin = time.process_time(), time.perf_counter()
        yield
        used, elapsed = time.process_time() - cpu, time.perf_counter() - begin
        figures[name] = 1e3 * used / times, 1e3 * elapsed / times

    trio = Trio()
    with step('form a cluster of three'):
        await trio.form()
    await trio.enqueue(0)  # the first command also opens a session
    with step('a lone `enqueue` on the leader', COMMANDS):
        for _ in range(COMMANDS):
            await trio.enqueue(0)
    await trio.enqueue(1)
    with step('a lone `enqueue` on a follower', COMMANDS):
        for _ in range(COMMANDS):
            await trio.enqueue(1)
    if not IS_ORIGINAL:  # its nodes end with their event loop
        for node in reversed(trio.nodes):
            await node.stop()
    return figures


if __name__ == '__main__':
    asyncio.run(measure())  # warms up
    print(json.dumps(asyncio.run(measure())))
