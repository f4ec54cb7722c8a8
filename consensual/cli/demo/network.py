"""The network of the toy cluster: a transport with latency, message loss and partitions.

Records each message, so that the page of `demo --web` can draw it. The name of a node, such as
'S1', is the host of its URL in capitals.
"""

import asyncio
from collections import deque
from collections.abc import Collection, Sequence
from random import Random
from typing import Any, Literal

from msgspec import Struct
from yarl import URL

from consensual.raft import Endpoint, MessageKind, Receiver, ReceiverUnavailable, Sender
from consensual.raft.errors import ConsensualError

LATENCY = 0.15
"""Default latency of a message, one way, in seconds."""

LATENCY_LIMIT, LOSS_LIMIT = 0.6, 0.5
"""Maximum latency (in seconds) and message loss rate that the user can set on the page."""

JITTER = 0.2
"""The latency of each message varies randomly by up to this fraction."""

MESSAGES_KEPT = 512
"""Number of recent messages that the network keeps for the page to draw."""

Fate = Literal['delivered', 'lost', 'cut']
"""What happens to a message. 'cut': its sender and its receiver are cut off from each other."""


class MessageInFlight(Struct, frozen=True, array_like=True, gc=False):
    """A message on its way, as the page draws it.

    number: 1 for the first message in the network, 2 for the second one, and so on.
    kind: the kind of request, such as 'RequestVote'; a reply has the kind of its request.
        AppendEntries without entries is a 'Heartbeat'.
    is_reply: whether the message is a reply.
    is_yes: whether a reply is positive, such as a granted vote; True for requests.
    sender, receiver: names of nodes.
    seconds: latency of this message.
    fate: whether the message is delivered, lost, or blocked by a partition.
    """

    number: int
    kind: str
    is_reply: bool
    is_yes: bool
    sender: str
    receiver: str
    seconds: float
    fate: Fate


class Network:
    """Carries the messages of all nodes.

    latency: seconds, one way. loss: the fraction of messages that are lost.
    isolated: names of the nodes that are cut off. They can reach each other, but not the rest.
    receiving: the nodes that receive messages, by name. A crashed node is not in it.
    """

    def __init__(self, random: Random) -> None:
        self.latency = LATENCY
        self.loss = 0.0
        self.isolated: set[str] = set()
        self.receiving: dict[str, Endpoint] = {}
        self._random = random
        self._messages: deque[MessageInFlight] = deque(maxlen=MESSAGES_KEPT)
        self._count = 0

    @property
    def message_count(self) -> int:
        """The number of messages so far."""
        return self._count

    def messages_since(self, count: int, limit: int) -> list[MessageInFlight]:
        """Return the messages that were sent after the first `count` messages, oldest first.

        If there are more than `limit`, omit the heartbeats. If there are still more, omit the
        oldest messages.
        """
        new = [message for message in self._messages if message.number > count]
        if len(new) > limit:
            new = [message for message in new if message.kind != 'Heartbeat']
        return new[-limit:]

    def is_cut(self, one: str, other: str) -> bool:
        """Return whether two nodes cannot reach each other: exactly one of them is isolated."""
        return (one in self.isolated) != (other in self.isolated)

    async def carry(
        self, sender: str, receiver: str, kind: str, *, is_reply: bool, is_yes: bool
    ) -> None:
        """Record a message, and wait for its latency; return when it has arrived.

        If the message is lost, this call never returns: the sending node cancels it after its own
        timeout. Raises `ReceiverUnavailable` if the nodes are cut off from each other.

        See `MessageInFlight` for the parameters.
        """
        seconds = self.latency * self._random.uniform(1 - JITTER, 1 + JITTER)
        fate = self._choose_fate(sender, receiver)
        self._count += 1
        self._messages.append(
            MessageInFlight(self._count, kind, is_reply, is_yes, sender, receiver, seconds, fate)
        )
        await asyncio.sleep(seconds)
        if fate == 'lost':
            await asyncio.get_running_loop().create_future()  # never done: wait to be cancelled
        if fate == 'cut':
            raise ReceiverUnavailable(f'{sender} and {receiver} are cut off from each other')

    def _choose_fate(self, sender: str, receiver: str) -> Fate:
        if self.is_cut(sender, receiver):
            return 'cut'
        return 'lost' if self._random.random() < self.loss else 'delivered'


class WireSender(Sender):
    """Sends the messages of one node over the network.

    name: name of the node.
    urls: the URLs to which messages may be sent. The node keeps them up to date.
    """

    def __init__(self, name: str, network: Network) -> None:
        self.urls: Collection[URL] = ()
        self._name = name
        self._network = network
        self._has_crashed = False

    def crash(self) -> None:
        """Send nothing more, because the node has crashed."""
        self._has_crashed = True

    async def send(self, *, kind: MessageKind, message: Any, url: URL) -> Any:
        """Send a message; return the reply. Raises `ReceiverUnavailable`."""
        if url not in self.urls or self._has_crashed:
            raise ReceiverUnavailable(f'{self._name} has no connection to {url}')
        receiver = name_of(url)
        kind_name = _kind_name(kind, message)
        await self._network.carry(self._name, receiver, kind_name, is_reply=False, is_yes=True)
        endpoint = self._network.receiving.get(receiver)
        if endpoint is None:
            raise ReceiverUnavailable(f'no node is running at {url}')
        try:
            reply = await endpoint.receive(kind=kind, message=message)
        except ConsensualError as error:
            raise ReceiverUnavailable(f'{receiver} did not reply: {error}') from error
        if self._network.receiving.get(receiver) is not endpoint:
            # The receiver has crashed, so drop its reply. The reply could acknowledge entries that
            # were written after the crash, and are therefore not on the receiver's disk.
            raise ReceiverUnavailable(f'{receiver} stopped before it replied')
        is_yes = _is_yes(reply)
        await self._network.carry(receiver, self._name, kind_name, is_reply=True, is_yes=is_yes)
        return reply


class WireReceiver(Receiver):
    """Connects a node to the network, so that it receives messages."""

    def __init__(self, name: str, node: Endpoint, network: Network) -> None:
        self._name = name
        self._node = node
        self._network = network

    @property
    def is_running(self) -> bool:
        """True between `start` and `stop`."""
        return self._network.receiving.get(self._name) is self._node

    def start(self) -> None:
        """Start receiving.

        Raises `RuntimeError` if it is running already, and `OSError` if the name is in use.
        """
        if self.is_running:
            raise RuntimeError(f'the receiver of {self._name} is already running')
        if self._name in self._network.receiving:
            raise OSError(f'the name {self._name} is in use by another node')
        self._network.receiving[self._name] = self._node

    def stop(self) -> None:
        """Stop receiving. Does nothing if it is stopped already."""
        if self.is_running:
            del self._network.receiving[self._name]


def url_of(name: str) -> URL:
    """Return the URL of the node with that name. It is only an identifier: no server listens."""
    return URL.build(scheme='http', host=name.lower())


def name_of(url: URL) -> str:
    """Return the name of the node with that URL."""
    return (url.host or '').upper()


def names_of(urls: Sequence[URL]) -> list[str]:
    """Return the names of the nodes with these URLs."""
    return [name_of(url) for url in urls]


def _kind_name(kind: MessageKind, message: Any) -> str:
    """Return the name of a request for the page, such as 'RequestVote' for `REQUEST_VOTE`."""
    if kind is MessageKind.APPEND_ENTRIES and not message.get('entries'):
        return 'Heartbeat'
    return ''.join(map(str.title, kind.name.split('_')))


def _is_yes(reply: Any) -> bool:
    """Return whether a reply is positive.

    Replies about votes have the field `granted`, and those to AppendEntries have `success`. Any
    other reply is positive unless it has the `reason` of a rejection.
    """
    return reply.get('granted', reply.get('success', 'reason' not in reply)) is True
