"""The four ways in which a node gets a command, so that one test can run through all of them."""

import asyncio
import json
from collections.abc import Awaitable
from itertools import count
from typing import Any

from consensual.raft import MessageKind, Node, ReceiverUnavailable
from consensual.raft.calls.bulk import Round
from consensual.raft.errors import BulkFailed
from tests.support.cluster import HEARTBEAT, Deliver, NodeCluster


async def start(call: Awaitable[Any]) -> 'asyncio.Future[Any]':
    """Start a call, and let its node send it."""
    future = asyncio.ensure_future(call)
    await asyncio.sleep(HEARTBEAT)
    return future


def keep_a_learner(cluster: NodeCluster, name: str) -> None:
    """Let a joining node serve calls, while its leader never learns that it has caught up."""

    async def hide_progress(deliver: Deliver) -> Any:
        reply = await deliver()
        if cluster[name].status.last_index:
            raise ReceiverUnavailable('the reply is lost')
        return reply

    cluster.network.add(hide_progress, receiver=name, kinds=[MessageKind.APPEND_ENTRIES])


class Single:
    """The program of a node, which calls `execute`."""

    def __init__(self, node: Node) -> None:
        self.node = node

    async def execute(self, action: str, value: Any = None, timeout: float = 30) -> Any:
        return await self.node.execute(action, value, timeout=timeout)


class Bulk(Single):
    """The program of a node, which calls `execute_many`."""

    async def execute(self, action: str, value: Any = None, timeout: float = 30) -> Any:
        try:
            outcome = await anext(self.node.execute_many([(action, value)], timeout=timeout))
        except BulkFailed as error:
            raise error.__cause__ or error from None
        return outcome.result()


class ClientSingle(Single):
    """A client, whose first call opens its session. Set `node` to move it to another member."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self.session = 0
        self.sequences = count()

    async def execute(self, action: str, value: Any = None, timeout: float = 30) -> Any:
        if not self.session:
            self.session = await self.node.client_sessions.open_session(timeout).future
        numbers = {'session': self.session, 'sequence': next(self.sequences), 'lowest': 0}
        return await self.send(action, json.dumps(value), timeout=timeout, **numbers)

    async def send(self, action: str, text: str, **options: Any) -> Any:
        return await self.node.client_sessions.execute(action, text, **options).future


class ClientBulk(ClientSingle):
    """A client that sends each command as a round of a bulk call."""

    async def send(self, action: str, text: str, **options: Any) -> Any:
        round_ = Round([action], [text])
        await self.node.client_sessions.execute_round(round_, **options).future
        [outcome] = round_.outcomes
        if outcome.error is not None:
            raise outcome.error
        return outcome.value


LOCAL = [Single, Bulk]
CLIENTS = [ClientSingle, ClientBulk]
CALLERS = LOCAL + CLIENTS
