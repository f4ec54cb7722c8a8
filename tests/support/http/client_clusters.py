"""Clusters for tests of clients: the nodes are connected in memory, clients by loopback sockets.

Each node has its own port for clients. The port can be closed and opened again while the node runs.
"""

import asyncio
import re
import socket
from collections import Counter
from typing import Any, Self

import pytest
from aiohttp import web
from yarl import URL

from consensual.http.client.client import Client
from consensual.http.client.server import ClientServer
from consensual.raft import Node, communication
from consensual.raft.errors import NoLeader, OutcomeUnknown
from consensual.testing.free_ports import free_url
from tests.support.cluster import Network
from tests.support.http.serving import Open
from tests.support.ledger import Ledger
from tests.support.servers import stop_accepting
from tests.support.storages import FaultyStorage
from tests.support.tasks import running_tasks
from tests.support.waiting import until

HEARTBEAT = 0.05
"""In seconds."""


class ServedNode:
    """A node, and the port at which clients connect to it.

    access: the `Access` that checks the clients.
    options: keyword arguments of `Node.from_url`.
    """

    def __init__(self, network: Network, access: Any, **options: Any) -> None:
        self.url = free_url()
        self.ledger = Ledger()
        self.access = access
        self.storage = FaultyStorage()
        self.node = Node.from_url(
            self.url,
            sender=network.sender(self.url.authority),
            storage=self.storage,
            **{'heartbeat': HEARTBEAT, 'state_machine': self.ledger, **options},
        )
        self.receiver = communication.Receiver(self.node, network.nodes)
        self.receiver.start()
        self.runner: web.AppRunner | None = None

    async def open(self) -> None:
        """Open the port for clients."""
        self._listener = socket.create_server(('127.0.0.1', self.url.port))
        app = web.Application()
        self.server = ClientServer(self.node, self.access)
        self.server.install(app)
        self.runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
        await self.runner.setup()
        await web.SockSite(self.runner, self._listener).start()

    async def close(self) -> None:
        """Close the port and all connections of clients. The node goes on running."""
        runner, self.runner = self.runner, None
        if runner is not None:
            await stop_accepting([self._listener])
            await runner.cleanup()


class ServedCluster:
    """Cluster of served nodes; `async with` starts and stops it, and checks that no task is left.

    members: the nodes. The first one leads at the start.
    """

    def __init__(self, size: int = 3, *, access: Any = None, **options: Any) -> None:
        self.network = Network()
        self.members = [ServedNode(self.network, access or Open(), **options) for _ in range(size)]

    async def __aenter__(self) -> Self:
        self._tasks = running_tasks()
        first, *others = self.members
        error = await first.node.solo()
        if others and not error:
            error = await first.node.attach_nodes([member.url for member in others])
        assert error is None, error
        for member in self.members:
            await member.open()
        return self

    async def stop(self) -> None:
        """Close all ports, and stop all nodes."""
        self.network.heal()
        for member in self.members:
            await member.close()
        await asyncio.gather(*(member.node.stop() for member in self.members))

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        await self.stop()
        if error is None:
            assert not running_tasks() - self._tasks, 'a task is left'

    @property
    def seeds(self) -> list[URL]:
        """The URLs of all nodes, for a `Client`."""
        return [member.url for member in self.members]

    @property
    def leader(self) -> ServedNode:
        """The leader of the highest term."""
        leaders = [member for member in self.members if member.node.status.role == 'leader']
        return max(leaders, key=lambda member: member.node.status.term)

    @property
    def followers(self) -> list[ServedNode]:
        """The nodes with the role of a follower."""
        return [member for member in self.members if member.node.status.role == 'follower']

    async def until_equal(self) -> None:
        """Wait until all nodes have applied the same log."""

        def indexes() -> set[int]:
            statuses = [member.node.status for member in self.members]
            return {index for each in statuses for index in (each.last_index, each.applied_index)}

        await until(lambda: len(indexes()) == 1)


class Load:
    """Concurrent callers that add values until `end` is called. Each value is added only once.

    done: the values whose commands succeeded.
    unknown: the values whose commands ended with `OutcomeUnknown`.
    """

    def __init__(self, client: Client, callers: int) -> None:
        self.client = client
        self.done: list[tuple[int, int]] = []
        self.unknown: list[tuple[int, int]] = []
        self.is_over = False
        self._tasks = [asyncio.create_task(self._call(n)) for n in range(callers)]

    async def _call(self, caller: int) -> None:
        number = 0
        while not self.is_over:
            try:
                await self.client.execute('add', [caller, number], timeout=60.0)
                self.done.append((caller, number))
            except OutcomeUnknown:
                self.unknown.append((caller, number))
            number += 1

    async def wait_for(self, count: int) -> None:
        """Wait until more than so many further commands have succeeded."""
        target = len(self.done) + count
        await until(lambda: len(self.done) > target)

    async def end(self) -> None:
        """Wait until each caller has finished its last command."""
        self.is_over = True
        await asyncio.gather(*self._tasks)

    def check_applied_once(self, entries: list[Any]) -> None:
        """Check that each command succeeded and was applied exactly once.

        entries: the values in the state machine of a node.
        """
        counts = Counter(map(tuple, entries))
        assert max(counts.values()) == 1
        assert set(self.done) <= set(counts)
        assert self.unknown == []


async def error_of_calls(client: Client, reason: str) -> str:
    """Return the text of the `NoLeader` with which commands fail, once it matches a pattern.

    A command may time out before the client has found out why it cannot connect.
    """
    async with asyncio.timeout(60):
        while True:
            with pytest.raises(NoLeader) as raised:
                await client.execute('add', 'refused', timeout=0.05)
            if re.search(reason, str(raised.value)):
                return str(raised.value)
