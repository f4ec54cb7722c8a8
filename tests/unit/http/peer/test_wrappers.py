"""Senders and endpoints of a program that pass messages on, between a node and the HTTP transport.

They see the same messages as with any other transport: dicts of JSON types (docs/design.md §2).
"""

import json
from collections.abc import Collection
from typing import Any

import pytest
from yarl import URL

from consensual import http, raft
from consensual.machines import KeyValueStore
from consensual.raft import MessageKind
from consensual.testing.free_ports import free_url


class CountingSender(raft.Sender):
    """Counts the messages by kind. Has no method `post`, which is optional."""

    def __init__(self, sender: http.Sender) -> None:
        self.counts = dict.fromkeys(MessageKind, 0)
        self._sender = sender

    @property
    def urls(self) -> Collection[URL]:
        return self._sender.urls

    @urls.setter
    def urls(self, urls: Collection[URL]) -> None:
        self._sender.urls = urls

    async def send(self, *, kind: MessageKind, message: Any, url: URL) -> Any:
        self.counts[kind] += 1
        return await self._sender.send(kind=kind, message=message, url=url)


class RecordingEndpoint:
    """Records the messages as JSON. Has no method `receive_directly`, which is optional."""

    def __init__(self, node: raft.Node) -> None:
        self.url = node.url
        self.texts: dict[MessageKind, str] = {}
        self._node = node

    async def receive(self, *, kind: MessageKind, message: Any) -> Any:
        self.texts[kind] = json.dumps(message)
        return await self._node.receive(kind=kind, message=message)

    def connection_lost(self, url: URL) -> None:
        self._node.connection_lost(url)


def make_node(url: URL, sender: raft.Sender) -> raft.Node:
    """Return a node that soon takes a snapshot."""
    return raft.Node.from_url(url, sender=sender, state_machine=KeyValueStore(), snapshot_every=5)


@pytest.mark.asyncio
@pytest.mark.parametrize('wrapped', ['sender', 'node'])
async def test_snapshot_passes_a_wrapped_sender_and_a_wrapped_node(wrapped: str) -> None:
    """Its message is the only one with bytes. For the node they are text, as JSON needs it."""
    a, b = free_url(), free_url()
    async with http.Sender(a) as inner, http.Sender(b) as other:
        sender = CountingSender(inner)
        leader = make_node(a, sender if wrapped == 'sender' else inner)
        follower = make_node(b, other)
        endpoint = RecordingEndpoint(follower)
        async with (
            http.Receiver(leader),
            http.Receiver(endpoint if wrapped == 'node' else follower),
            leader,
            follower,
        ):
            assert await leader.solo() is None
            for number in range(20):
                assert await leader.enqueue('put', {'key': 'a', 'value': number}) is None
            await leader.take_snapshot()  # so the log lacks the first commands (§7)
            assert await leader.attach_nodes([follower.url]) is None
            assert (await follower.query('get', {'key': 'a'}))['value'] == 19
    kind = MessageKind.INSTALL_SNAPSHOT
    assert sender.counts[kind] > 0 if wrapped == 'sender' else kind in endpoint.texts
