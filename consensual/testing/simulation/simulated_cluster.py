"""`SimulatedCluster`: a stand-in for `Cluster`, to run a program's own code in a simulation."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, Any
from uuid import UUID

from consensual._locks.api import Locks
from consensual._locks.leases import NodeLease
from consensual.testing.simulation.simulated_object import SimulatedObject

if TYPE_CHECKING:
    from consensual.testing.simulation.environment import Environment
    from consensual.testing.simulation.life import Life


class SimulatedCluster(Locks):
    """Stand-in for a `Cluster` on one simulated node, with its `state`, its `node` and its locks.

    state: the replicated object. Its `@command` and `@query` methods go through the node.
    node: the real `Node` inside the simulated one.
    """

    def __init__(self, life: 'Life', world: 'Environment') -> None:
        machine, node = life.machine.machine, life.node
        if not isinstance(machine, SimulatedObject):
            raise TypeError(f'{machine!r} has no cluster: only replicated objects have one')
        self.state: Any = machine.instance
        self.node = node
        self._world = world
        # The program may submit commands directly to `node`, where the checker cannot count them.
        world.checker.knows_all_submissions = False
        random = world.random(f'locks of {node.url} at {world.timeline.now}')

        def open_lease(name: str, ttl: float) -> NodeLease:
            lease = NodeLease(node, machine.locks, world.timeout, name, ttl)
            lease.owner = UUID(int=random.getrandbits(128))  # the same in each run
            return lease

        self._open_lease = open_lease

    def __repr__(self) -> str:
        return f'SimulatedCluster({self.node!r})'

    def lock(self, name: str, *, ttl: float = 10.0) -> AbstractAsyncContextManager[int]:
        """See `Cluster.lock`. If two holders overlap and the test fails, its error names them."""
        return self._observed(name, super().lock(name, ttl=ttl))

    @asynccontextmanager
    async def _observed(
        self, name: str, lock: AbstractAsyncContextManager[int]
    ) -> AsyncIterator[int]:
        """Hold `lock`, and record a hint if an earlier holder is still inside its `async with`."""
        holders = self._world.lock_holders[name]
        async with lock as token:
            for earlier, node in holders.items():
                self._world.checker.hints[f'lock {name}'] = (
                    f'{node} still worked with the lock {name!r} and the token {earlier} when '
                    f'{self.node.url.host} got the lock with the token {token}: it had been paused '
                    'or cut off. So what the lock protects must refuse a lower token than the last'
                )
            holders[token] = self.node.url.host or ''
            try:
                yield token
            finally:
                del holders[token]
