"""The toy cluster of `demo` and `demo --web`: real nodes in one process, on a simulated network.

Each node can be killed and restarted.
"""

import asyncio
from collections.abc import Mapping
from random import Random
from typing import Any

from consensual.cli.demo.network import Network, WireReceiver, WireSender, url_of
from consensual.raft import Node, NodeStatus, Processor
from consensual.raft.errors import NodeStopped
from consensual.storage import MemoryStorage


class Journal:
    """The state machine of the toy cluster: keeps the applied commands in their order.

    It has no snapshots, because they would be as long as the log.
    """

    def __init__(self) -> None:
        self.commands: list[Any] = []

    @property
    def processors(self) -> Mapping[str, Processor]:
        """The only processor, `append`."""
        return {'append': self.commands.append}

    def reset(self) -> None:
        """Return to the initial state."""
        self.commands.clear()


class ToyNode:
    """A node with its disk. It is down at first; each start creates a new `Node`.

    disk: the node's data, which is kept while it is down.
    journal: the state machine. A restarted node fills a new one from its log.
    status_at_kill: its status when it was last killed; None if it never was.
    """

    def __init__(self, name: str, network: Network, heartbeat: float) -> None:
        self.name = name
        self.url = url_of(name)
        self.disk = MemoryStorage()
        self.journal = Journal()
        self.status_at_kill: NodeStatus | None = None
        self._network = network
        self._heartbeat = heartbeat
        self._node: Node | None = None
        self._shutdowns: list[asyncio.Task[None]] = []  # tasks that stop killed `Node`s
        # `start` sets these attributes.
        self._sender: WireSender
        self._receiver: WireReceiver

    @property
    def node(self) -> Node:
        """The running node. Raises `NodeStopped` if it is down."""
        if self._node is None:
            raise NodeStopped(f'{self.name} is down: restart it first')
        return self._node

    @property
    def status(self) -> NodeStatus | None:
        """The status of the node; None while it is down."""
        return self._node.status if self._node is not None else None

    async def start(self) -> None:
        """Start the node with the data on its disk."""
        self.journal = Journal()
        self._sender = WireSender(self.name, self._network)
        self._node = node = Node.from_url(
            self.url,
            sender=self._sender,
            state_machine=self.journal,
            storage=self.disk,
            heartbeat=self._heartbeat,
        )
        self._receiver = WireReceiver(self.name, node, self._network)
        self._receiver.start()
        await node.start()

    def kill(self) -> None:
        """Stop the node at once, as a power cut does: it sends nothing more; only its disk is kept.

        The node's tasks end in the background, and `close` awaits them. Raises `NodeStopped` if
        the node is already down.
        """
        node = self.node
        self.status_at_kill = node.status
        self._node = None
        self._receiver.stop()
        self._sender.crash()
        self.disk = self.disk.copy_after_crash()  # the killed node can no longer change this data
        self._shutdowns.append(asyncio.create_task(node.stop()))

    async def close(self) -> None:
        """Kill the node if it is running, and wait for the tasks of all killed nodes."""
        if self._node is not None:
            self.kill()
        await asyncio.gather(*self._shutdowns)


class ToyCluster:
    """The nodes and the network between them.

    size: number of nodes at the start. heartbeat: interval of heartbeats, in seconds.
    nodes: all nodes by name, including those that are detached or down.

    Start the nodes, then call `form`.
    """

    def __init__(self, size: int, heartbeat: float) -> None:
        self.network = Network(Random())  # noqa: S311 - it generates no secret
        self.nodes: dict[str, ToyNode] = {}
        self._heartbeat = heartbeat
        for _ in range(size):
            self.add_node()

    def add_node(self) -> ToyNode:
        """Add a node without data, which is down and not a member."""
        toy = ToyNode(f'S{len(self.nodes) + 1}', self.network, self._heartbeat)
        self.nodes[toy.name] = toy
        return toy

    async def form(self) -> None:
        """Make all nodes members, led by the first one. Raises `ConsensualError`."""
        first, *others = self.nodes.values()
        await first.node.operations.solo()
        await first.node.operations.attach_nodes([toy.url for toy in others])

    async def close(self) -> None:
        """Kill all nodes, and wait until their tasks have ended."""
        await asyncio.gather(*(toy.close() for toy in self.nodes.values()))

    def leader(self) -> ToyNode | None:
        """Return the leader with the highest term. A cut-off leader may have an older term."""
        running = [(toy.status, toy) for toy in self.nodes.values() if toy.status is not None]
        leaders = {status.term: toy for status, toy in running if status.role == 'leader'}
        return leaders[max(leaders)] if leaders else None

    async def next_leader(self, old: ToyNode | None = None) -> ToyNode:
        """Wait until a node other than `old` is the leader, and return it."""
        while (leader := self.leader()) is None or leader is old:
            await asyncio.sleep(self._heartbeat / 10)
        return leader

    def latest_status(self) -> NodeStatus | None:
        """Return the status of the member that knows the latest membership.

        None if no member is running.
        """
        statuses = [toy.status for toy in self.nodes.values()]
        members = [s for s in statuses if s is not None and s.role != 'detached']
        return max(members, key=lambda s: (s.term, s.role == 'leader', s.last_index), default=None)

    def members(self) -> list[ToyNode]:
        """Return the voters and learners, including those that are down."""
        status = self.latest_status()
        urls = {*status.voters, *status.learners} if status is not None else set()
        return [toy for toy in self.nodes.values() if toy.url in urls]
