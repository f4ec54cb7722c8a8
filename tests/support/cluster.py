"""`NodeCluster`: real nodes in memory, with a network that a test can make fail.

It uses the public API only. In a test with a `looptime` mark, seconds pass in virtual time.
"""

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable
from random import Random
from typing import Any, NamedTuple, Self

from yarl import URL

from consensual.raft import MessageKind, Node, ReceiverUnavailable, communication
from consensual.raft.interfaces import MachineHooks
from consensual.storage import MemoryStorage
from consensual.testing.traces.recorder import Trace, save_failure_trace
from tests.support.ledger import Ledger

HEARTBEAT, ELECTION_TIMEOUT = 0.1, 0.5
"""In seconds. The election timeout of a node is five heartbeats, unless the test sets another."""

Deliver = Callable[[], Awaitable[Any]]
"""Delivers a message, and returns the reply."""

Fault = Callable[[Deliver], Awaitable[Any]]
"""Decides whether to call the `Deliver` that it is given. Returns a reply, or raises an error."""


def url_of(name: str) -> URL:
    """Return the URL of a node."""
    return URL(f'memory://{name}')


def urls_of(names: Iterable[str]) -> list[URL]:
    """Return the URLs of nodes."""
    return [url_of(name) for name in names]


def names_of(urls: Iterable[URL]) -> str:
    """Return the one-letter names of the nodes with these URLs, sorted, as in 'abc'."""
    return ''.join(sorted(url.authority for url in urls))


async def cut(_: Deliver) -> Any:
    """Lose the message; the sender gets an error."""
    raise ReceiverUnavailable('the link is cut')


async def hang(_: Deliver) -> Any:
    """Lose the message; the sender gets neither a reply nor an error."""
    await asyncio.get_running_loop().create_future()


async def lose_reply(deliver: Deliver) -> Any:
    """Deliver the message and lose the reply; the sender gets an error."""
    await deliver()
    raise ReceiverUnavailable('the reply is lost')


async def swallow_reply(deliver: Deliver) -> Any:
    """Deliver the message and lose the reply; the sender gets no error either."""
    await deliver()
    await hang(deliver)  # never returns, and delivers nothing


async def duplicate(deliver: Deliver) -> Any:
    """Deliver the message twice at the same time; return one of the replies."""
    _, reply = await asyncio.gather(deliver(), deliver())
    return reply


def delay(seconds: float) -> Fault:
    """Return a fault that delays messages."""

    async def late(deliver: Deliver) -> Any:
        await asyncio.sleep(seconds)
        return await deliver()

    return late


def delay_reply(seconds: float) -> Fault:
    """Return a fault that delivers messages at once and delays the replies."""

    async def late(deliver: Deliver) -> Any:
        reply = await deliver()
        await asyncio.sleep(seconds)
        return reply

    return late


def jitter(random: Random, seconds: float) -> Fault:
    """Return a fault that delays messages and replies at random, so that their order changes."""

    async def late(deliver: Deliver) -> Any:
        await asyncio.sleep(random.uniform(0, seconds))
        reply = await deliver()
        await asyncio.sleep(random.uniform(0, seconds))
        return reply

    return late


def drop(random: Random, probability: float) -> Fault:
    """Return a fault that loses some of the messages and of the replies."""

    async def lossy(deliver: Deliver) -> Any:
        if random.random() < probability:
            raise ReceiverUnavailable('the message was dropped')
        reply = await deliver()
        if random.random() < probability:
            raise ReceiverUnavailable('the reply was dropped')
        return reply

    return lossy


def fail(error: BaseException) -> Fault:
    """Return a fault that loses messages; the sender gets this error."""

    async def broken(_: Deliver) -> Any:
        raise error.with_traceback(None)  # otherwise, the traceback would grow with each message

    return broken


def answer(reply: Any) -> Fault:
    """Return a fault that loses messages; the sender gets this reply."""

    async def lie(_: Deliver) -> Any:
        return reply

    return lie


class Rule(NamedTuple):
    """A fault, and the messages that it applies to.

    sender, receiver: names of nodes; None for all nodes.
    kinds: None for all kinds.
    """

    fault: Fault
    sender: str | None = None
    receiver: str | None = None
    kinds: Collection[MessageKind] | None = None

    def applies_to(self, sender: str, receiver: str, kind: MessageKind) -> bool:
        """Return whether the fault applies to a message."""
        return (
            self.sender in (None, sender)
            and self.receiver in (None, receiver)
            and (self.kinds is None or kind in self.kinds)
        )


class Network:
    """Network between nodes, with faults.

    If several faults apply to a message, the one that was added last is called first. Its `deliver`
    calls the fault before it.

    nodes: the nodes that receive messages, by the authority of their URLs; see `communication`.
    sent: how many messages were sent, by (sender, receiver, kind).
    rules: the faults, in the order in which they were added.
    """

    def __init__(self) -> None:
        self.nodes: dict[str, Node] = {}
        self.sent: Counter[tuple[str, str, MessageKind]] = Counter()
        self.rules: list[Rule] = []

    def add(
        self,
        fault: Fault,
        *,
        sender: str | None = None,
        receiver: str | None = None,
        kinds: Collection[MessageKind] | None = None,
    ) -> Rule:
        """Apply a fault to messages from now on; see `Rule`. Return the rule, for `remove`."""
        rule = Rule(fault, sender, receiver, kinds)
        self.rules.append(rule)
        return rule

    def remove(self, rule: Rule) -> None:
        """End one fault."""
        self.rules.remove(rule)

    def cut_off(self, *names: str, fault: Fault = cut) -> None:
        """Apply a fault to all links of these nodes, also to those between them."""
        for name in names:
            self.add(fault, sender=name)
            self.add(fault, receiver=name)

    def split(self, group: Iterable[str], other: Iterable[str], fault: Fault = cut) -> None:
        """Apply a fault to all links between two groups, in both directions."""
        for left in group:
            for right in other:
                self.add(fault, sender=left, receiver=right)
                self.add(fault, sender=right, receiver=left)

    def heal(self) -> None:
        """End all faults."""
        self.rules.clear()

    def sender(self, name: str) -> 'FaultySender':
        """Return the sender for a node."""
        return FaultySender(name, self)

    async def carry(self, name: str, url: URL, kind: MessageKind, deliver: Deliver) -> Any:
        """Deliver a message, with all faults that apply to it."""
        self.sent[name, url.authority, kind] += 1
        for rule in self.rules:
            if rule.applies_to(name, url.authority, kind):
                deliver = _with_fault(rule.fault, deliver)
        return await deliver()


def _with_fault(fault: Fault, deliver: Deliver) -> Deliver:
    async def through() -> Any:
        return await fault(deliver)

    return through


class FaultySender(communication.Sender):
    """In-memory sender over a faulty network. Messages and replies must be JSON values.

    is_severed: True after a crash of the node, which then cannot send anything.
    """

    def __init__(self, name: str, network: Network) -> None:
        super().__init__(urls=[], nodes=network.nodes)  # the node sets its `urls` itself
        self.name = name
        self.network = network
        self.is_severed = False

    async def send(self, *, kind: MessageKind, message: Any, url: URL) -> Any:
        """Send a copy of the message, converted to JSON and back, as over a real network."""
        if self.is_severed:
            raise ReceiverUnavailable(f'{self.name} has crashed')
        text = json.dumps(message)
        send = super().send

        async def deliver() -> Any:
            reply = await send(kind=kind, message=json.loads(text), url=url)
            return json.loads(json.dumps(reply))

        return await self.network.carry(self.name, url, kind, deliver)


class Undescribed:
    """A state machine that accepts commands which other nodes lack, as all did in release 1."""

    consensual_hooks = MachineHooks()

    def __init__(self, *names: str) -> None:
        self.processors = dict.fromkeys(names, str)

    def reset(self) -> None:
        """There is no state."""


class NodeCluster:
    """Cluster of real nodes; `async with` starts and stops them.

    names: the one-letter names of the members.
    idle: the names of further nodes, which are not in the cluster.
    storages: by node name, storages that the nodes get at first. The others get a `MemoryStorage`.
        The attribute has the present storage of each node.
    options: keyword arguments of `Node.from_url` for all nodes.
    ledgers: by node name, the state machines of class `Ledger`.
    unhandled: the errors that asyncio reported because they were not handled.
    before_stop: called before the nodes are stopped, for example to release a blocked command. The
        gates of the ledgers are opened anyway.
    trace: the inputs and outputs of each node's Raft algorithm. They are saved if the test fails.

    At the end, it checks that no task is left, and that asyncio reported no unhandled error.
    """

    def __init__(
        self,
        names: str = 'abc',
        *,
        idle: str = '',
        storages: dict[str, Any] | None = None,
        **options: Any,
    ) -> None:
        self.names, self.idle = names, idle
        self.storages = {**(storages or {})}
        self.options = {'heartbeat': HEARTBEAT, **options}
        self.network = Network()
        self.trace = Trace()
        self.nodes: dict[str, Node] = {}
        self.ledgers: dict[str, Ledger] = {}
        self.receivers: dict[str, communication.Receiver] = {}
        self.unhandled: list[dict[str, Any]] = []
        self.before_stop: Callable[[], Any] = lambda: None
        self._crashed: list[Node] = []
        self._nodes_made = 0
        self._earlier_tasks: set[asyncio.Task[Any]] = set()

    def __getitem__(self, name: str) -> Node:
        return self.nodes[name]

    def make(self, name: str, **options: Any) -> Node:
        """Create a node that is reachable but not started, and return it.

        It replaces an earlier node of the same name. By default its state machine is a new
        `Ledger`.

        options: keyword arguments of `Node.from_url`.
        """
        self._nodes_made += 1
        if name in self.receivers:
            self.receivers[name].stop()
        chosen = {
            'random': Random(f'{name} {self._nodes_made}'),
            'recorder': self.trace.recorder(name),
            'state_machine': Ledger(),
            **self.options,
            **options,
        }
        if chosen.get('storage') is None:
            chosen['storage'] = MemoryStorage()
        self.storages[name] = chosen['storage']
        if isinstance(chosen['state_machine'], Ledger):
            self.ledgers[name] = chosen['state_machine']
        node = Node.from_url(url_of(name), sender=self.network.sender(name), **chosen)
        self.nodes[name] = node
        self.receivers[name] = communication.Receiver(node, self.network.nodes)
        self.receivers[name].start()
        return node

    def crash(self, name: str) -> None:
        """Disconnect a node for ever: for the other nodes this is the same as `kill -9`.

        The node keeps running, and still uses its storage. See `recover`.
        """
        self.receivers.pop(name).stop()
        node = self.nodes.pop(name)
        assert isinstance(node.sender, FaultySender)
        node.sender.is_severed = True
        self._crashed.append(node)

    def recover(self, name: str, **options: Any) -> Node:
        """Crash a node, unless it has crashed before, and create it again with its durable data.

        The new node is not started. For `options`, see `make`.
        """
        if name in self.nodes:
            self.crash(name)
        return self.make(name, storage=self.storages[name].copy_after_crash(), **options)

    async def __aenter__(self) -> Self:
        self._earlier_tasks = asyncio.all_tasks()
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: self.unhandled.append(context)
        )
        for name in self.names + self.idle:
            self.make(name, storage=self.storages.get(name, self.options.get('storage')))
        if self.names:
            await join(self, self.names)
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        if error is not None:
            error.add_note(save_failure_trace(self.trace, f'cluster-{self.names}-{id(self):x}'))
        self.network.heal()
        self.before_stop()
        for ledger in self.ledgers.values():
            ledger.gate.set()
        nodes = [*self.nodes.values(), *self._crashed]
        async with asyncio.timeout(60):
            await asyncio.gather(*(node.stop() for node in nodes))
        if error is None:
            left = asyncio.all_tasks() - self._earlier_tasks
            assert not left, f'tasks outlived stop(): {left}'
            assert not self.unhandled, self.unhandled

    @property
    def leaders(self) -> list[Node]:
        """The nodes that consider themselves the leader, each in another term."""
        return [node for node in self.nodes.values() if node.status.role == 'leader']

    @property
    def leader(self) -> Node:
        """The leader with the highest term. There must be a leader."""
        return max(self.leaders, key=lambda node: node.status.term)

    @property
    def followers(self) -> list[Node]:
        """The nodes with the role of a follower."""
        return [node for node in self.nodes.values() if node.status.role == 'follower']

    def name_of(self, node: Node) -> str:
        """Return the name of a node."""
        return node.url.authority

    async def until(self, condition: Callable[[], Any], seconds: float = 30) -> None:
        """Wait until a condition holds; fail after a timeout."""
        step = HEARTBEAT / 4
        for _ in range(round(seconds / step)):
            if condition():
                return
            await asyncio.sleep(step)
        raise AssertionError(f'the condition does not hold after {seconds} s: {self.nodes}')

    async def until_led(self, names: Iterable[str], seconds: float = 30) -> Node:
        """Wait until one of these nodes leads and all of them know it; return the leader."""
        group = {name: self.nodes[name] for name in names}

        def is_agreed() -> bool:
            leaders = {node.status.leader for node in group.values()}
            return len(leaders) == 1 and None not in leaders and bool(_leaders_in(group))

        await self.until(is_agreed, seconds)
        return _leaders_in(group)[0]

    async def until_equal(self, names: Iterable[str] | None = None, seconds: float = 30) -> None:
        """Wait until these nodes have logs of the same length and have applied all entries."""
        group = [self.nodes[name] for name in names or self.nodes]

        def is_equal() -> bool:
            statuses = [node.status for node in group]
            return len({status.last_index for status in statuses}) == 1 and all(
                status.applied_index == status.last_index for status in statuses
            )

        await self.until(is_equal, seconds)


def _leaders_in(group: dict[str, Node]) -> list[Node]:
    return [
        node
        for node in group.values()
        if node.status.role == 'leader' and node.status.leader == node.url
    ]


async def join(cluster: NodeCluster, names: str) -> None:
    """Let the first of these nodes start a cluster, and attach the others to it."""
    # `solo` and `attach_nodes` return None, or the reason why they failed.
    assert await cluster[names[0]].solo() is None
    if names[1:]:
        assert await cluster[names[0]].attach_nodes(urls_of(names[1:])) is None


def make_nodes(urls: Iterable[URL], **options: Any) -> list[Node]:
    """Create nodes with any URLs, which reach each other through the plain in-memory transport.

    options: keyword arguments of `Node.from_url`.
    """
    registry: dict[str, Any] = {}
    nodes = [
        Node.from_url(url, sender=communication.Sender([], registry), **options) for url in urls
    ]
    for node in nodes:
        communication.Receiver(node, registry).start()
    return nodes
