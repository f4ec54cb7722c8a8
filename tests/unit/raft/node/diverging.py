"""Clusters in which the state of a node can go wrong."""

import asyncio
from collections.abc import Callable
from typing import Any, Self

from consensual.raft import MessageKind, Node
from tests.support.cluster import NodeCluster, cut, join
from tests.unit.raft.node.snapshotting_cluster import PausableExecutor

NOTICED = 10.0
"""Seconds after which a difference must have been noticed."""


class Counter:
    """Counts. `fault` is called by each command, and `bias` is added to each result.

    Until the first command, `value` counts as the initial state, so a node can start with any.
    `snapshots` does not count the check at a node's first start.
    """

    def __init__(self) -> None:
        self.value = 0
        self.snapshots = -1
        self.restores = 0
        self._is_new = True
        self.bias = 0
        self.format: Callable[[int], Any] = int
        self.fault: Callable[[], Any] = lambda: None
        self.processors = {'count': self.count, 'list': self.list, 'slow': self.count_slowly}
        self.processors['ignore'] = bool
        self.queries = {'value': lambda _: self.value}

    def count(self, _: Any) -> int:
        self._is_new = False
        self.fault()
        self.value += 1
        return self.value + self.bias

    async def count_slowly(self, _: Any) -> int:
        await asyncio.sleep(0.1)
        return self.count(None)

    def list(self, _: Any) -> Any:
        return {self.value, 'a', 'b'}

    def snapshot(self) -> Any:
        self.snapshots += 1
        return self.format(self.value)

    def restore(self, value: int) -> None:
        self._is_new = False
        self.restores += 1
        self.value = value

    def reset(self) -> None:
        if not self._is_new:
            self.value = 0


class Counters(NodeCluster):
    """A cluster of nodes with counters. The long heartbeat makes the waits of the tests cheap."""

    def __init__(self, names: str = 'abc', **options: Any) -> None:
        super().__init__('', idle=names, **{'heartbeat': 0.4, **options})
        PausableExecutor()  # with threads, time would pass while they compute checksums
        self.counters: dict[str, Counter] = {}

    def make(self, name: str, **options: Any) -> Node:
        self.counters[name] = counter = Counter()
        return super().make(name, state_machine=counter, **options)

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        await join(self, self.idle)
        return self

    @property
    def failed(self) -> str:
        """The names of the nodes that have stopped because of an error."""
        return ''.join(sorted(name for name, node in self.nodes.items() if node.status.failure))


async def restart_after_a_wrong_state(cluster: Counters, value: int) -> Node:
    """Let d stop, and start it with that value. It gets no reports, so it cannot compare states."""
    cluster.make('d')
    assert await cluster['a'].attach_nodes([cluster['d'].url]) is None
    cluster.counters['d'].value = 7
    await cluster['a'].execute('count')
    await cluster.until(lambda: cluster.failed == 'd')
    cluster.network.add(cut, sender='d', kinds=[MessageKind.GET_REPORT])
    node = cluster.recover('d')
    cluster.counters['d'].value, cluster.counters['d'].bias = value, -value
    await node.start()
    return node
