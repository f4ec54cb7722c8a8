"""`Node.receive`: invalid, damaged and repeated messages do no harm (docs/design.md §4).

The same holds for invalid replies, and for exceptions of a `Sender`.

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio
import copy
import json
from itertools import product
from random import Random
from typing import Any

import pytest

from consensual.raft import RELEASE, MessageKind, Node
from consensual.raft.errors import ConsensualError, InvalidMessage
from tests.support.cluster import ELECTION_TIMEOUT, HEARTBEAT, NodeCluster, answer, fail
from tests.support.ids import readable
from tests.support.marks import in_virtual_time, seeds

pytestmark = in_virtual_time


class MessageLog:
    """A copy of every message that the nodes of a cluster have received, in order."""

    def __init__(self, cluster: NodeCluster) -> None:
        self.messages: list[tuple[str, MessageKind, Any]] = []
        for name in cluster.nodes:
            receiver = cluster.network.nodes[name]
            cluster.network.nodes[name] = LoggingEndpoint(receiver, self)  # type: ignore[assignment]

    def of_kind(self, kind: MessageKind) -> list[tuple[str, MessageKind, Any]]:
        return [item for item in self.messages if item[1] == kind]


class LoggingEndpoint:
    """Adds each message to the log before it passes it to the node."""

    def __init__(self, node: Node, log: MessageLog) -> None:
        self.node, self.log = node, log

    async def receive(self, *, kind: MessageKind, message: Any) -> Any:
        self.log.messages.append((self.node.url.authority, kind, copy.deepcopy(message)))
        return await self.node.receive(kind=kind, message=message)


INVALID_MESSAGES = [
    None,
    1,
    'text',
    [],
    {},
    {'version': 1},
    {'version': 1, 'route': None},
    b'bytes',
]


@pytest.mark.parametrize('message', INVALID_MESSAGES, ids=readable)
async def test_invalid_message_is_refused_and_changes_nothing(message: Any) -> None:
    """The node raises `InvalidMessage`, or replies that the protocol version is unknown."""
    async with NodeCluster('ab') as cluster:
        await cluster.until_equal()
        before = [node.status for node in cluster.nodes.values()]
        for node, kind in product(cluster.nodes.values(), MessageKind):
            try:
                reply = await node.receive(kind=kind, message=message)
            except InvalidMessage as error:
                assert str(error)  # noqa: PT017 - some are refused by a reply
            else:
                assert reply['type'] == 'refused'
                assert reply['reason'] == 'version'
        assert [node.status for node in cluster.nodes.values()] == before


@pytest.mark.parametrize('kind', [0, 99, -1, None, 'APPEND_ENTRIES', [], 1.5])
async def test_unknown_kind_of_message_raises_invalid_message(kind: Any) -> None:
    async with NodeCluster('a') as cluster:
        with pytest.raises(InvalidMessage, match='kind'):
            await cluster['a'].receive(kind=kind, message={'version': 1})


def corrupted(message: Any, random: Random) -> Any:
    """Return a copy of the message with one value replaced or removed."""
    message = copy.deepcopy(message)
    places: list[tuple[Any, Any]] = []
    level = [message]
    while level:
        container = level.pop()
        items = container.items() if isinstance(container, dict) else enumerate(container)
        for key, value in items:
            places.append((container, key))
            if isinstance(value, (dict, list)):
                level.append(value)
    container, key = random.choice(places)
    value = random.choice([None, -1, 10**30, 2**63, 'x', '', [], {}, True, 1.5, [[]], {'a': 1}])
    if random.random() < 0.25 and isinstance(container, dict):
        del container[key]
    else:
        container[key] = value
    return message


@pytest.mark.parametrize('seed', seeds(quick=2, total=6))
async def test_corrupted_messages_do_not_change_a_node(seed: int) -> None:
    """The messages are sent to a node that was reset, because a corrupted one may still be valid.

    A member would have to believe a valid message with a wrong term. This node refuses it, because
    it has another incarnation since its reset (docs/design.md §4, Identity).
    """
    random = Random(seed)
    async with NodeCluster('abc', idle='d') as cluster:
        log = MessageLog(cluster)
        assert await cluster['a'].attach_nodes([cluster['d'].url]) is None
        await asyncio.gather(*(cluster['abc'[n % 3]].execute('add', n) for n in range(10)))
        await cluster['b'].ensure_linearizable()
        assert await cluster['b'].transfer_leadership() is None
        assert await cluster['d'].detach() is None
        await cluster['d'].operations.reset()
        status = cluster['d'].status
        for _, kind, message in log.messages:
            for _ in range(5):
                try:
                    reply = await cluster['d'].receive(
                        kind=kind, message=corrupted(message, random)
                    )
                except ConsensualError as error:
                    assert isinstance(error, InvalidMessage)  # noqa: PT017 - or a refusal
                else:
                    json.dumps(reply)
        assert cluster['d'].status == status
        await cluster.until_led('abc')
        assert isinstance(await cluster['a'].execute('add', 'end'), int)


async def test_repeated_old_messages_have_no_effect() -> None:
    """All messages are delivered again in random order. No index, term or state goes back."""
    async with NodeCluster('abc') as cluster:
        log = MessageLog(cluster)
        for number in range(20):
            await cluster['abc'[number % 3]].execute('add', number)
            if number % 5 == 4:
                assert await cluster['a'].transfer_leadership() is None
        await cluster.until_equal()
        await asyncio.sleep(2 * HEARTBEAT)
        before = {name: cluster[name].status for name in 'abc'}
        random = Random(1)
        old = list(log.messages)
        random.shuffle(old)
        for name, kind, message in old:
            if kind != MessageKind.TIMEOUT_NOW:  # its purpose is to begin a new term
                await cluster[name].receive(kind=kind, message=message)
        for name in 'abc':
            status = cluster[name].status
            assert status.commit_index >= before[name].commit_index
            assert status.applied_index >= before[name].applied_index
            assert status.term == before[name].term
        await cluster.until_equal()
        for name in 'abc':
            assert cluster.ledgers[name].entries == [*range(20)]


async def test_messages_are_json_with_a_protocol_version() -> None:
    async with NodeCluster('abc', idle='d') as cluster:
        log = MessageLog(cluster)
        await cluster['b'].execute('add', 1)
        await cluster['b'].ensure_linearizable()
        assert await cluster['b'].attach_nodes([cluster['d'].url]) is None
        assert await cluster['b'].transfer_leadership() is None
        await cluster['b'].operations.report_members()
        cluster.network.cut_off(cluster.name_of(cluster.leader))
        await asyncio.sleep(4 * ELECTION_TIMEOUT)
        kinds = {kind for _, kind, _ in log.messages}
        # No node needed a snapshot, and none has a list of `peers` to discover.
        not_sent = {MessageKind.INSTALL_SNAPSHOT, MessageKind.DISCOVER}
        assert kinds == set(MessageKind) - not_sent
        for _, kind, message in log.messages:
            assert isinstance(kind, MessageKind)
            assert isinstance(kind, int)
            assert isinstance(message['version'], int)
            assert json.loads(json.dumps(message)) == message


async def test_message_of_another_protocol_version_is_refused() -> None:
    """docs/design.md §4, Order of checks: the version comes first. The refusal changes no term."""
    async with NodeCluster('abc') as cluster:
        log = MessageLog(cluster)
        await asyncio.sleep(2 * HEARTBEAT)
        name, kind, message = log.of_kind(MessageKind.APPEND_ENTRIES)[0]
        before = cluster[name].status
        reply = await cluster[name].receive(kind=kind, message=message | {'version': RELEASE + 1})
        assert reply['reason'] == 'version'
        assert 'term' not in reply
        assert f'understands {RELEASE}' in reply['detail']
        assert cluster[name].status == before


@pytest.mark.parametrize(
    'fault',
    [
        answer(None),
        answer({}),
        answer({'type': 'append_entries', 'version': 1}),
        answer({'type': 'vote', 'version': 1, 'granted': True, 'term': 10**9}),
        answer({'type': 'refused', 'reason': 'cluster', 'version': 1}),
        answer({'type': 'refused', 'reason': 'unknown reason', 'version': 1}),
        # The reason can name an error of this library, but no other exception.
        answer({'type': 'refused', 'reason': 'SystemExit', 'version': 1}),
        answer([1, 2, 3]),
        fail(ValueError('boom')),
        fail(OSError('boom')),
        fail(KeyError('boom')),
        fail(TimeoutError('boom')),
        fail(RuntimeError('boom')),
        fail(RecursionError('boom')),
        fail(asyncio.CancelledError()),  # as if a task of the `Sender` was cancelled
    ],
)
async def test_invalid_replies_and_sender_errors_affect_only_one_follower(fault: Any) -> None:
    """The leader keeps its term and commits commands with the other follower."""
    async with NodeCluster('abc') as cluster:
        follower = cluster.name_of(cluster.followers[0])
        cluster.network.add(fault, receiver=follower)
        cluster.network.add(fault, sender=follower)
        term = cluster.leader.status.term
        await asyncio.sleep(6 * ELECTION_TIMEOUT)
        assert await cluster.leader.execute('add', 1) == 1
        assert cluster.leader.status.term == term
        cluster.network.heal()
        assert await cluster[follower].execute('add', 2) == 2
        await cluster.until_equal()


async def test_sender_that_raises_before_it_is_awaited_does_not_stop_the_node() -> None:
    """`send` is a plain function here, and raises instead of returning an awaitable."""
    async with NodeCluster('abc') as cluster:
        leader = cluster.leader
        sender = leader.sender
        calls = []

        def broken(**_: Any) -> Any:
            calls.append(1)
            raise ValueError('boom')

        sender.send = broken  # type: ignore[method-assign]
        await asyncio.sleep(ELECTION_TIMEOUT)
        del sender.send
        assert calls
        await cluster.until_led('abc')
        assert await leader.execute('add', 1) == 1
