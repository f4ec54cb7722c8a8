"""A node of the toy cluster, which can be killed and restarted."""

import asyncio
from collections.abc import Mapping
from typing import Any, Optional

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
        """The only action, `append`."""
        return {'append': self.commands.append}

    def reset(self) -> None:
        """Return to the initial state."""
        self.commands.clear()


class Replica:
    """A node with its disk. It is down at first; each start creates a new `Node`.

    disk: the node's data, which are kept while it is down.
    journal: the state machine. A restarted node fills a new one from its log.
    """

    def __init__(self, name: str, network: Network, heartbeat: float) -> None:
        self.name = name
        self.url = url_of(name)
        self.disk = MemoryStorage()
        self.journal = Journal()
        self._network = network
        self._heartbeat = heartbeat
        self._node: Optional[Node] = None
        self._shutdowns: list[asyncio.Task[None]] = []  # of the killed nodes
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
    def status(self) -> Optional[NodeStatus]:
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

        Its tasks end in the background; see `close`. Raises `NodeStopped` if it is down.
        """
        node, self._node = self.node, None
        self._receiver.stop()
        self._sender.crash()
        self.disk = self.disk.copy_after_crash()  # the killed node can no longer change these data
        self._shutdowns.append(asyncio.create_task(node.stop()))

    async def close(self) -> None:
        """Kill the node if it is running, and wait for the tasks of all killed nodes."""
        if self._node is not None:
            self.kill()
        await asyncio.gather(*self._shutdowns)
