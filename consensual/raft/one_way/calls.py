"""Makes calls out of one-way packets: matches replies with requests, and resends lost pieces.

A message of one piece is written once, because the node retries where Raft needs it. Those retries
would not help a large message: each attempt could lose another piece. So a large message is sent in
rounds, and after each round the peer is asked which pieces it lacks. Only that question is repeated
by a timer, so a slow link is not flooded with copies.
"""

import asyncio
from contextlib import suppress
from functools import lru_cache, partial
from math import ceil, inf
from typing import Any
from weakref import WeakValueDictionary

from yarl import URL

from consensual._host import timeouts
from consensual._host.logs import escape, shorten
from consensual._host.randomness import token_hex
from consensual.raft.errors import InvalidAddress, InvalidMessage, ReceiverUnavailable
from consensual.raft.guards.urls import address_of, url_of
from consensual.raft.interfaces import Endpoint, MessageKind
from consensual.raft.one_way import packets
from consensual.raft.one_way.inbox import Inbox
from consensual.raft.one_way.link import (
    MAX_ERROR_LENGTH,
    Channel,
    Link,
    Tasks,
    Warn,
    describe,
    resolve,
)
from consensual.raft.one_way.packets import ERROR, MISSING, REPLY, Message, Packet
from consensual.raft.one_way.reassembly import Reassembly

ROUND_SIZE = 100_000
"""Bytes of one round, rounded up to whole pieces. Larger rounds overflow a UDP socket's buffer, and
delay heartbeats on a slow link."""

MAX_STALLED_ROUNDS = 10
"""A message fails after this many consecutive rounds of which no piece has arrived."""

MIN_RETRY_DELAY, MAX_RETRY_DELAY = 0.025, 1.0
"""The range of the backoff after a stalled round or a lost question, in seconds."""

MAX_REQUESTS_SIZE, REQUEST_OVERHEAD = 64 << 20, 8 << 10
"""Maximum bytes of the requests that are being answered, and the bytes counted for each task."""

REPLY_TIMEOUT = 30.0
"""Seconds after which the attempt to send a reply is given up."""

MAX_INITIAL_SILENCE = 4.0
"""Seconds of sending after which a transport that has never received a packet logs a warning."""

ID_SIZE = 12
"""Random bytes in the id of a call or a message. A counter would repeat after a restart."""

STOPPED = 'the transport has stopped'


class Calls:
    """The outgoing and incoming calls of a node, during one run of its transport.

    inbox: takes the packets that arrive.
    """

    def __init__(self, channel: Channel, node: Endpoint, packet_size: int, warn: Warn) -> None:
        self._node = node
        self._origin = address_of(node.url).url
        self._packet_size = packet_size
        self._piece_size = packet_size - packets.FRAMING_SIZE
        self._warn = warn
        self._loop = asyncio.get_running_loop()
        self.is_running = False
        self.inbox = Inbox(self._handle_packet, partial(self._report_overflow, 'unread packets'))
        self._link = Link(channel, node.url, self.inbox.put, warn)
        self._reassembly = Reassembly(partial(self._report_overflow, 'incomplete messages'))
        self._answers: dict[str, asyncio.Future[Message]] = {}  # by the id of the outgoing call
        self._round_locks: WeakValueDictionary[URL, asyncio.Lock] = WeakValueDictionary()
        self._first_request_at = inf
        self._expects_first_packet = True
        self._handlers = Tasks(warn)  # one for each incoming call
        self._requests_size = 0  # of the incoming calls, including the overhead
        self._url_of = lru_cache(maxsize=256)(partial(_parse_origin, own=node.url))

    async def start(self) -> None:
        """Open the channel."""
        await self._link.start()
        self.is_running = True

    async def stop(self) -> None:
        """Fail the outgoing calls, cancel the incoming ones, and close the channel."""
        self.is_running = False
        for call, answer in self._answers.items():
            resolve(answer, Message(ERROR, call, self._origin, STOPPED))
        await self._handlers.cancel()
        await self._link.stop()

    # Sending.

    async def call(self, url: URL, kind: int | str, content: Any) -> Any:
        """Send a request, and return the content of its reply. Raises `ReceiverUnavailable`."""
        if not self.is_running:
            raise ReceiverUnavailable(STOPPED)
        if self._expects_first_packet:
            self._warn_if_nothing_arrives()
        request = Message(kind, token_hex(ID_SIZE), self._origin, content)
        answered = self._answers[request.call] = self._loop.create_future()
        try:
            if kind == MISSING:
                await self._send_until(answered, url, request)
            else:
                await self._send(url, request)
            answer = await answered
        finally:
            del self._answers[request.call]
        if answer.kind == ERROR:
            text = answer.content if isinstance(answer.content, str) else 'no reason was given'
            reason = escape(shorten(text, 2 * MAX_ERROR_LENGTH))
            raise ReceiverUnavailable(f'the call to {url} failed: {reason}')
        return answer.content

    async def _send_until(
        self, answered: asyncio.Future[Message], url: URL, request: Message
    ) -> None:
        delay = MIN_RETRY_DELAY
        while not answered.done():
            with suppress(ReceiverUnavailable):  # a failed write is just a lost packet
                await self._send(url, request)
            await asyncio.wait([answered], timeout=delay)
            delay = min(2 * delay, MAX_RETRY_DELAY)

    async def _send(self, url: URL, message: Message) -> None:
        text = packets.encode_message(message)
        if len(text) > packets.MAX_MESSAGE_SIZE:
            raise ReceiverUnavailable(
                f'the message is too large: {len(text)} bytes, but the limit is '
                f'{packets.MAX_MESSAGE_SIZE}'
            )
        if len(text) <= self._piece_size:
            await self._link.write(url, packets.encode_packet(Packet(packets.UNNAMED, 0, 1, text)))
        else:
            await self._send_in_rounds(url, text)

    async def _send_in_rounds(self, url: URL, text: bytes) -> None:
        # The name is not the id of the call: a duplicated request can get two different replies,
        # whose pieces must not be joined.
        name = token_hex(ID_SIZE)
        size = self._piece_size
        count = ceil(len(text) / size)
        missing = [*range(min(count, packets.MAX_LISTED_PIECES))]
        stalls = 0
        while missing:
            indexes = missing[: ceil(ROUND_SIZE / size)]
            pieces = [Packet(name, it, count, text[it * size : (it + 1) * size]) for it in indexes]
            await self._write_round(url, pieces)
            reply = await self.call(url, MISSING, [name, count])
            previous, missing = missing, packets.parse_missing_reply(reply, count)
            stalls = stalls + 1 if missing == previous else 0
            if stalls == MAX_STALLED_ROUNDS:
                reason = (
                    f'only small packets reach {url}. Lower packet_size from {self._packet_size} '
                    'to what the channel can carry'
                )
                self._warn('could not send a large message', reason)
                raise ReceiverUnavailable(reason)
            if stalls:  # the peer's buffer may be full, or the question overtook the pieces
                await asyncio.sleep(MIN_RETRY_DELAY * stalls)

    async def _write_round(self, url: URL, pieces: list[Packet]) -> None:
        # Queue only one piece at a time for each peer, so that heartbeats can overtake. Concurrent
        # rounds would also write faster than the peer reads, and overflow its buffer.
        async with self._round_locks.setdefault(url, asyncio.Lock()):
            with suppress(ReceiverUnavailable):  # a failed write ends only this round
                for piece in pieces:
                    await self._link.write(url, packets.encode_packet(piece))

    def _warn_if_nothing_arrives(self) -> None:
        now = self._loop.time()
        self._first_request_at = min(self._first_request_at, now)
        if now - self._first_request_at >= MAX_INITIAL_SILENCE:
            self._expects_first_packet = False  # warn only once
            self._warn(
                'is sending, but has not received any packet',
                'check that the other nodes are running, and that each packet reaches read() or '
                'deliver(). On a stream, end each packet with a newline',
            )

    # Receiving.

    def _handle_packet(self, data: bytes) -> None:
        if not self.is_running:
            return
        self._expects_first_packet = False
        try:
            text = self._reassembly.add(packets.parse_packet(data), self._loop.time())
            if text is not None:
                self._handle_message(packets.parse_message(text), len(text) + REQUEST_OVERHEAD)
        except InvalidMessage as error:
            self._warn('dropped an invalid packet', f'{len(data)} bytes: {error}')

    def _handle_message(self, message: Message, size: int) -> None:
        if message.kind in (REPLY, ERROR):
            if message.call in self._answers:  # otherwise it is late, or a duplicate
                resolve(self._answers[message.call], message)
            return
        # Any origin is answered, because a joining node does not know its leader yet.
        url = self._url_of(message.origin)
        if self._requests_size + size > MAX_REQUESTS_SIZE:
            self._report_overflow('unanswered requests')
            return
        self._requests_size += size
        self._handlers.spawn(self._handle_request(url, message, size))

    async def _handle_request(self, url: URL, request: Message, size: int) -> None:
        try:
            answer = await self._answer(request)
            # A reply may be lost. If `write` has failed, the link has logged why.
            with suppress(ReceiverUnavailable, InvalidMessage, TimeoutError):
                async with timeouts.timeout(REPLY_TIMEOUT):
                    await self._send(url, answer)
        finally:
            self._requests_size -= size

    async def _answer(self, request: Message) -> Message:
        try:
            if request.kind == MISSING:
                name, count = packets.parse_missing_request(request.content)
                content = self._reassembly.find_missing(name, count)
            else:
                kind = _parse_kind(request.kind)
                content = await self._node.receive(kind=kind, message=request.content)
        except Exception as error:  # noqa: BLE001 - only this call fails
            return Message(ERROR, request.call, self._origin, describe(error))
        return Message(REPLY, request.call, self._origin, content)

    def _report_overflow(self, what: str) -> None:
        self._warn(
            f'dropped data, because it holds too many {what}',
            'check the load of this node, and who can write to the channel',
        )


def _parse_kind(kind: int | str) -> MessageKind:
    if type(kind) is int:
        with suppress(ValueError):
            return MessageKind(kind)
    raise InvalidMessage('unknown message kind; the sender may run a later release')


def _parse_origin(origin: str, own: URL) -> URL:
    """Return a peer's URL as the node spells it, so that `write` can use URLs as keys."""
    try:
        return url_of(address_of(origin).url, own)
    except (InvalidAddress, ValueError, IndexError):  # yarl parses some parts only on access
        raise packets.foreign('its origin is not the URL of a node') from None
