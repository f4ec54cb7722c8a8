"""The toy cluster of `demo` and `demo --web`: real nodes in one process, on a simulated network."""

import asyncio
from random import Random
from typing import Optional

from consensual.cli.demo.network import Network
from consensual.cli.demo.replica import Replica
from consensual.raft import NodeStatus


class ToyCluster:
    """The nodes and the network between them.

    size: number of nodes at the start. heartbeat: interval of heartbeats, in seconds.
    replicas: all nodes by name, also those that are detached or down.

    Start the nodes, then call `form`.
    """

    def __init__(self, size: int, heartbeat: float) -> None:
        self.network = Network(Random())  # noqa: S311 - no secret is drawn from it
        self.replicas: dict[str, Replica] = {}
        self._heartbeat = heartbeat
        for _ in range(size):
            self.add_replica()

    def add_replica(self) -> Replica:
        """Add a node without data, which is down and not a member."""
        replica = Replica(f'S{len(self.replicas) + 1}', self.network, self._heartbeat)
        self.replicas[replica.name] = replica
        return replica

    async def form(self) -> None:
        """Make all nodes members, led by the first one. Raises `ConsensualError`."""
        first, *others = self.replicas.values()
        await first.node.operations.solo()
        await first.node.operations.attach_nodes([replica.url for replica in others])

    async def close(self) -> None:
        """Kill all nodes, and wait until their tasks have ended."""
        await asyncio.gather(*(replica.close() for replica in self.replicas.values()))

    def leader(self) -> Optional[Replica]:
        """Return the leader with the highest term. A cut-off leader may have an older term."""
        running = [(r.status, r) for r in self.replicas.values() if r.status is not None]
        leaders = {status.term: replica for status, replica in running if status.role == 'leader'}
        return leaders[max(leaders)] if leaders else None

    async def next_leader(self, old: Optional[Replica] = None) -> Replica:
        """Wait until a node other than `old` is the leader, and return it."""
        while (leader := self.leader()) is None or leader is old:
            await asyncio.sleep(self._heartbeat / 10)
        return leader

    def latest_status(self) -> Optional[NodeStatus]:
        """Return the status of the member that knows the latest membership.

        None if no member is running.
        """
        statuses = [replica.status for replica in self.replicas.values()]
        members = [s for s in statuses if s is not None and s.role != 'detached']
        return max(members, key=lambda s: (s.term, s.role == 'leader', s.last_index), default=None)

    def members(self) -> list[Replica]:
        """Return the voters and learners, also those that are down."""
        status = self.latest_status()
        urls = {*status.voters, *status.learners} if status is not None else set()
        return [replica for replica in self.replicas.values() if replica.url in urls]
