"""Fuzzer for connections: `python -m tests.unit.http.fuzz`.

It sends messages of other nodes to a real node; with `--target clients`, those of clients; with
`--target answers`, those of a node to a client. Each input is a valid message, a corrupted one, or
random bytes, and they arrive in random pieces. Invalid data may fail a call or close the
connection, and must not change the node. They must not take more memory than allowed.
"""

import argparse
import asyncio
import logging
import sys
import time
import tracemalloc
from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any

import msgspec
from multidict import CIMultiDict
from yarl import URL

from consensual._net.framing import Connection
from consensual.http import Access
from consensual.http.client import protocol
from consensual.http.client.server import ClientServer
from consensual.http.peer.handshake import HandshakeServer
from consensual.http.peer.server import PeerServer
from consensual.raft import MessageKind, Node, communication
from consensual.raft.errors import ConsensualError
from tests.support.http.raw_connections import (
    CLOSE,
    FAILURE,
    HEAD,
    NODE_HEADERS,
    REPLY,
    UPGRADE,
    frames_of,
)
from tests.unit.http.fake_transports import FakeTransport

# The id of the cluster, then the id and the incarnation of the sender, then those of the receiver.
ROUTE = ['cluster', 'a:1', 'incarnation', 'b:1', 'incarnation']
FIELDS: dict[str, Any] = {'route': ROUTE, 'version': 1, 'term': 2}
ACCESS = Access(hosts=None, insecure=True)  # the fake connections have no address

MESSAGES: tuple[tuple[MessageKind, dict[str, Any]], ...] = (
    (MessageKind.READ_INDEX, FIELDS),
    (MessageKind.TIMEOUT_NOW, FIELDS),
    (MessageKind.INQUIRE, {**FIELDS, 'request': 'x'}),
    (
        MessageKind.PROPOSE,
        {**FIELDS, 'payloads': [['command', 1, 1, 1, 'put', '{"key": 1}'], ['session', 'x']]},
    ),
    (
        MessageKind.APPEND_ENTRIES,
        {
            **FIELDS,
            'number': 1,
            'prev_log_index': 0,
            'prev_log_term': 0,
            'entries': [[1, 0.5, ['session', 'x']]],  # term, time and payload
            'leader_commit': 1,
        },
    ),
)
REQUESTS: tuple[protocol.Request, ...] = (
    protocol.OpenSession(1, timeout=5.0),
    protocol.Execute(
        2,
        session=7,
        sequence=3,
        lowest=1,
        action='put',
        parameters='{"key": "k", "value": [1, 2.5, null]}',
        timeout=1.5,
    ),
    protocol.Query(3, name='get', parameters='{"key": "ü"}', is_linearizable=True, timeout=1.5),
    protocol.Status(4),
    protocol.Disconnect(5),
)
ANSWERS: tuple[protocol.Result | protocol.Failure, ...] = (
    protocol.Result(1, '{"version": 12}'),
    protocol.Failure(2, 'NoLeader', 'no leader is known'),
    protocol.Failure(3, 'StorageCorrupted', ''),
    protocol.Failure(4, 'Exception', 'not a ConsensualError'),
)


MEMORY_LIMIT = 64 << 20
"""Largest number of bytes that the fuzzer and the node may have allocated at any time."""

OpenConnection = Callable[[FakeTransport], 'asyncio.Future[Any]']
"""Lets the target use a transport. Returns a future that is done when the connection has ended."""


def accept(serve: Any, transport: FakeTransport) -> 'asyncio.Future[Any]':
    """Let a server handle the request for a connection."""
    request = SimpleNamespace(
        headers=CIMultiDict({**UPGRADE, **NODE_HEADERS}),
        transport=transport,
        protocol=SimpleNamespace(connection_lost=lambda _: None),
    )
    return asyncio.ensure_future(serve(request))


def connect(transport: FakeTransport) -> 'asyncio.Future[Any]':
    """Let a client that decodes all answers use the transport."""

    def handle_message(kind: int, number: int, data: bytes) -> None:
        for answer in protocol.decode_answers(data).answers:
            if isinstance(answer, protocol.Failure):
                assert isinstance(protocol.error_of(answer), ConsensualError)
        connection.send(kind, number, b'')

    connection = Connection('', handle_message, message_limit=1 << 20, silence_limit=60.0)
    transport.set_protocol(connection)
    connection.connection_made(transport)
    return connection.ended


def target_of(name: str, node: Node) -> tuple[OpenConnection, list[tuple[int, bytes]]]:
    """Return the target with that name, and the kinds and data of valid messages for it."""
    encode = msgspec.msgpack.encode
    if name == 'nodes':
        server = PeerServer(node, ACCESS, HandshakeServer(node.url, None))
        large = b''.join(encode(message) for _, message in MESSAGES * 200)
        messages = [(int(kind), encode(message)) for kind, message in MESSAGES]
        messages = [*messages * 10, (int(MessageKind.PROPOSE), large)]
        return partial(accept, server.serve), messages
    if name == 'clients':
        messages = [(0, encode([request])) for request in REQUESTS]
        messages += [(0, encode(REQUESTS[:count])) for count in range(4)]
        return partial(accept, ClientServer(node, ACCESS).serve), messages
    messages = [
        (0, encode(protocol.Answers('http://a:1', 'x', ANSWERS[:count], 2, False)))
        for count in range(5)
    ]
    return connect, messages


def corrupted(random: Random, message: bytes) -> bytes:
    """Return the message, a copy with a random change, or random bytes."""
    data = bytearray(message)
    match random.randrange(6):
        case 0:
            return random.randbytes(random.randrange(64))
        case 1:
            del data[random.randrange(len(data)) :]
        case 2:
            for _ in range(random.randrange(1, 8)):
                data[random.randrange(len(data))] = random.randrange(256)
        case 3:
            place = random.randrange(len(data))
            data[place:place] = random.randbytes(random.randrange(1, 8))
        case 4:  # a byte that begins an array, a map, a text or a number in msgpack
            data[random.randrange(len(data))] = random.choice(b'\x90\xdd\xdf\xc6\xdb\xd3\xcf\xff')
    return bytes(data)


def kinds_in(sent: bytearray) -> list[int]:
    """Return the kinds of the frames that the target has sent, and remove them."""
    kinds, start = [], 0
    while start < len(sent):
        size, _, kind = HEAD.unpack_from(sent, start)
        kinds.append(kind)
        start += HEAD.size + size
    sent.clear()
    return kinds


async def send_inputs(
    open_connection: OpenConnection, messages: list[tuple[int, bytes]], inputs: int, seed: int
) -> Counter[int]:
    """Send that many inputs. Return how many frames of each kind the target has sent."""
    random, counts = Random(seed), Counter[int]()
    ended, data = None, b''
    for number in range(inputs):
        if ended is None:
            transport, data = FakeTransport(), b''
            ended = open_connection(transport)
            await asyncio.sleep(0)
            transport.sent.clear()  # the HTTP response
        kind, message = random.choice(messages)
        if random.random() < 0.8:  # a valid frame
            data += frames_of(kind, number, corrupted(random, message))
        else:
            data += corrupted(random, frames_of(kind, number, message))
        end = len(data) if random.random() < 0.7 else random.randrange(len(data) + 1)
        try:
            transport.protocol.data_received(data[:end])
        except Exception as error:
            raise AssertionError(f'seed {seed}, input {number}: {data!r:.300}') from error
        data = data[end:]
        if number % 4 == 0:
            await asyncio.sleep(0)
        counts.update(kinds := kinds_in(transport.sent))
        if CLOSE in kinds or transport.is_closing():
            transport.abort()
            await ended
            ended = None
    if ended is not None:
        transport.abort()
        await ended
    return counts


async def fuzz(target: str, inputs: int, seed: int) -> Counter[int]:
    """Send that many inputs to a target. Raises `AssertionError` if it fails or changes.

    Return how many frames of each kind the target has sent.
    """
    errors: list[dict[str, Any]] = []  # of callbacks and tasks
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    node = Node.from_url(URL('http://b:1'), sender=communication.Sender([], {}))
    async with node:
        before = raft_state_of(node)
        counts = await send_inputs(*target_of(target, node), inputs, seed)
        assert raft_state_of(node) == before, 'messages of a non-member changed the node'
    assert not errors, errors[0]
    return counts


def raft_state_of(node: Node) -> tuple[Any, ...]:
    """Return the state that no message of a node outside the cluster may change."""
    status = node.status
    return status.role, status.term, status.cluster_id, status.last_index, status.voters


def main() -> int:
    """Run from the command line; return the exit code."""
    parser = argparse.ArgumentParser(prog='python -m tests.unit.http.fuzz', description=__doc__)
    parser.add_argument('--target', choices=['nodes', 'clients', 'answers'], default='nodes')
    parser.add_argument('--inputs', type=int, default=100_000)
    parser.add_argument('--seed', type=int, default=1)
    parser.add_argument('--memory', action='store_true', help='measure memory; ten times slower')
    options = parser.parse_args()
    if options.memory:
        tracemalloc.start()
    logging.disable()  # each invalid message causes a warning
    start = time.monotonic()
    counts = asyncio.run(fuzz(options.target, options.inputs, options.seed))
    print(  # noqa: T201
        f'{options.inputs} inputs in {time.monotonic() - start:.0f} s: {counts[REPLY]} accepted, '
        f'{counts[FAILURE]} refused, {counts[CLOSE]} connections closed'
    )
    if options.memory:
        peak = tracemalloc.get_traced_memory()[1]
        print(f'peak memory: {peak / 2**20:.1f} MiB')  # noqa: T201
        return int(peak > MEMORY_LIMIT)
    return 0


if __name__ == '__main__':
    sys.exit(main())
