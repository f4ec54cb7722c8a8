"""`Connection`: messages in pieces, pings, limits, and closing in time.

The other end is a `FakeTransport`, and time is virtual.
"""

import asyncio
from asyncio import sleep
from collections.abc import Callable
from itertools import cycle
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensual._net.budgets import Budget
from consensual._net.framing import CLOSE_TIMEOUT, FRAME_SIZE, Connection, InvalidFrame
from tests.support.http.raw_connections import CLOSE, HEAD, PART, PING, PONG, Message, frames_of
from tests.unit.http.fake_transports import FakeTransport

pytestmark = [
    pytest.mark.asyncio(loop_factories=['asyncio']),  # uvloop has no virtual time
    pytest.mark.looptime(end=900, idle_timeout=2, noop_cycles=0),
]
SILENCE_LIMIT = 6.0
LARGE = b'x' * 10 * FRAME_SIZE


def connected(
    on_message: Callable[[int, int, bytes], None] = lambda *_: None, **options: Any
) -> tuple[Connection, FakeTransport]:
    """Return a connection, and its transport."""
    options = {'message_limit': 1 << 20, 'silence_limit': SILENCE_LIMIT, **options}
    connection = Connection('the connection', on_message, **options)
    transport = FakeTransport(connection)
    connection.connection_made(transport)
    return connection, transport


async def until_sent(connection: Connection) -> None:
    """Wait until everything was sent."""
    while connection.unsent:  # noqa: ASYNC110 - there is no event to wait for
        await sleep(0)


def messages_in(data: bytes) -> list[Message]:
    """Return the messages in these data, with the parts of large messages joined."""
    messages, parts = [], b''
    while data:
        size, number, kind = HEAD.unpack_from(data)
        content, data = data[HEAD.size : HEAD.size + size], data[HEAD.size + size :]
        if kind != PART:
            messages.append(Message(kind, number, content))
            continue
        parts += content
        size, number, kind = HEAD.unpack_from(parts)
        if len(parts) == HEAD.size + size:
            messages.append(Message(kind, number, parts[HEAD.size :]))
            parts = b''
    return messages


# messages

messages = st.builds(
    Message,
    st.integers(-1, 127),
    st.integers(0, 2**64 - 1),
    st.binary(max_size=50) | st.integers(FRAME_SIZE - 9, 3 * FRAME_SIZE).map(lambda n: b'x' * n),
)


@given(st.lists(messages, max_size=5), st.lists(st.integers(1, 2 * FRAME_SIZE), min_size=1))
async def test_messages_arrive_unchanged_in_pieces_of_any_size(
    sent: list[Message], sizes: list[int]
) -> None:
    """Small messages may overtake large ones."""
    arrived: list[Message] = []
    sender, wire = connected()
    receiver, _ = connected(lambda *message: arrived.append(Message(*message)))
    for message in sent:
        sender.send(*message)
    await until_sent(sender)
    for size in cycle(sizes):
        if not wire.sent:
            break
        receiver.data_received(bytes(wire.sent[:size]))
        del wire.sent[:size]
    assert sorted(arrived) == sorted(sent)


async def test_messages_arrive_unchanged_byte_by_byte() -> None:
    arrived: list[Message] = []
    receiver, _ = connected(lambda *message: arrived.append(Message(*message)))
    sent = [Message(1, 7, b'x' * (FRAME_SIZE + 1)), Message(0, 8), Message(-1, 9, b'small')]
    for byte in b''.join(frames_of(*message) for message in sent):
        receiver.data_received(bytes([byte]))
    assert arrived == sent


async def test_small_message_overtakes_a_large_one() -> None:
    """A heartbeat does not wait until a snapshot has been sent."""
    connection, transport = connected()
    connection.send(1, 1, LARGE)
    await sleep(0)
    connection.send(1, 2, b'small')
    await until_sent(connection)
    assert [message.number for message in messages_in(transport.sent)] == [2, 1]


async def test_cancelled_message_is_sent_only_if_a_part_of_it_was_sent() -> None:
    """Without the rest, the message would stay incomplete at the other end."""
    connection, transport = connected()
    for number in (1, 2, 3):
        connection.send(1, number, LARGE)
    await sleep(0)
    for number in (1, 2):
        connection.cancel(number)
    await until_sent(connection)
    assert [message.number for message in messages_in(transport.sent)] == [1, 3]


async def test_message_can_be_cancelled_after_the_connection_was_lost() -> None:
    """A timeout can expire between the loss and its handling."""
    connection, _ = connected()
    connection.send(1, 1, LARGE)
    await sleep(0)
    connection.connection_lost(None)
    connection.cancel(1)
    assert connection.unsent == 0


# messages in the background

MEDIUM = b'x' * 20_000


def congested() -> tuple[Connection, FakeTransport]:
    """Return a connection whose transport is full, because of a message with the number 0."""
    connection, transport = connected()
    transport.is_blocked = True
    connection.send(1, 0, MEDIUM)
    return connection, transport


async def drain_once(transport: FakeTransport) -> None:
    """Act as a slow link, which takes what the transport holds, and is then full again."""
    transport.unblock()
    transport.is_blocked = True
    await sleep(0)


def numbers_in(transport: FakeTransport) -> list[int]:
    return [message.number for message in messages_in(transport.sent)]


async def test_waiting_small_message_overtakes_a_large_one() -> None:
    connection, transport = congested()
    connection.send_in_background(1, 1, LARGE)
    connection.send_in_background(1, 2, MEDIUM)
    for _ in range(2):
        await drain_once(transport)
    assert numbers_in(transport) == [0, 2]


async def test_stream_of_small_messages_starves_no_waiting_message() -> None:
    """A busy node has a new response whenever the transport has drained."""
    connection, transport = congested()
    connection.send_in_background(1, 1, LARGE)
    connection.send_in_background(1, 2, MEDIUM)
    for number in range(3, 15):
        transport.unblock()
        transport.is_blocked = True
        connection.send_in_background(1, number, MEDIUM)
        await sleep(0)
    assert numbers_in(transport) == [0, *range(2, 13), 1]


async def test_waiting_small_messages_leave_together_if_the_socket_takes_them() -> None:
    """One for each iteration would be too few on a busy event loop."""
    connection, transport = congested()
    for number in range(1, 50):
        connection.send_in_background(1, number, MEDIUM)
    transport.unblock()
    await sleep(0)
    assert numbers_in(transport) == [*range(50)]


async def test_close_waits_for_small_messages_although_a_large_one_is_cancelled() -> None:
    connection, transport = congested()
    connection.send_in_background(1, 1, LARGE)
    connection.send_in_background(1, 2, MEDIUM)
    connection.close('the reason')
    connection.cancel(1)
    assert connection.unsent == 2 * (HEAD.size + len(MEDIUM))
    transport.unblock()
    await until_sent(connection)
    assert messages_in(transport.sent)[1:] == [(1, 2, MEDIUM), (CLOSE, 0, b'the reason')]


# invalid data


async def test_data_after_invalid_data_are_ignored(caplog: pytest.LogCaptureFixture) -> None:
    """The other end gets the reason once, and the log contains one warning."""
    arrived: list[Any] = []

    def handle(_kind: int, number: int, _data: bytes) -> None:
        arrived.append(number)
        if number == 2:
            raise InvalidFrame('two')

    connection, transport = connected(handle)
    connection.data_received(frames_of(1, 1) + frames_of(1, 2) + frames_of(1, 3))
    for _ in range(5):
        connection.data_received(b'\xff' * 100)
    assert arrived == [1, 2]
    assert messages_in(transport.sent) == [(CLOSE, 0, b'invalid data: two')]
    assert len(caplog.records) == 1


# other ends that are silent or slow


async def test_silence_is_reported_instead_if_there_is_a_function_for_it() -> None:
    """The connection stays open, and is not silent any more when something arrives."""
    reported: list[float] = []
    connection, transport = connected(on_silence=reported.append)
    connection.data_received(frames_of(1, 1))
    await sleep(SILENCE_LIMIT * 0.9)
    assert not connection.is_silent
    await sleep(SILENCE_LIMIT * 0.9)
    assert connection.is_silent
    assert reported == [SILENCE_LIMIT, SILENCE_LIMIT * 4 / 3, SILENCE_LIMIT * 5 / 3]
    connection.data_received(frames_of(PONG))
    assert not connection.is_silent
    await sleep(SILENCE_LIMIT / 2)
    assert not transport.was_aborted
    assert len(reported) == 3


async def test_silent_other_end_is_aborted_after_the_silence_limit() -> None:
    """It gets a ping before that."""
    connection, transport = connected()
    connection.data_received(frames_of(1, 1))
    await sleep(SILENCE_LIMIT * 0.7)
    assert messages_in(transport.sent) == [(PING, 0, b'')]
    assert connection.is_open
    await sleep(SILENCE_LIMIT * 0.4)
    assert transport.was_aborted
    assert connection.ended.done()


async def test_other_end_that_answers_pings_is_not_aborted() -> None:
    connection, transport = connected()
    for _ in range(20):
        await sleep(SILENCE_LIMIT / 3)
        for message in messages_in(transport.sent):
            assert message.kind == PING
            connection.data_received(frames_of(PONG))
        transport.sent.clear()
    assert connection.is_open


async def test_other_end_that_reads_slowly_is_not_aborted() -> None:
    """It cannot answer the ping before it has read the data that were sent earlier."""
    connection, transport = connected()
    transport.is_blocked = True
    for number in range(100):
        connection.send(1, number, b'x' * FRAME_SIZE)
    for _ in range(20):
        await sleep(SILENCE_LIMIT / 3)
        transport.read_blocked(FRAME_SIZE)
    assert connection.is_open
    await sleep(SILENCE_LIMIT * 1.1)
    assert transport.was_aborted


@pytest.mark.parametrize('is_blocked', [False, True])
async def test_busy_end_that_has_paused_reading_aborts_only_if_nothing_is_read(
    is_blocked: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The socket takes each chunk at once, so no buffer shrinks. A pong would not be seen."""
    loop = asyncio.get_running_loop()
    connection, transport = connected(unsent_limit=FRAME_SIZE, silence_limit=0.3)
    transport.is_blocked = is_blocked
    connection.send(1, 1, 10 * LARGE)
    start = loop.time()
    for iteration in range(50):
        monkeypatch.setattr(loop, 'time', lambda now=start + 0.02 * iteration: now)
        await sleep(0)
    monkeypatch.undo()
    assert not transport.is_reading
    assert transport.was_aborted == is_blocked


async def test_other_end_that_does_not_read_is_aborted_although_messages_are_cancelled() -> None:
    """A leader sends entries to a dead follower, and cancels each message after a timeout."""
    connection, transport = connected()
    transport.is_blocked = True
    connection.send(1, 99, LARGE)  # it cannot be cancelled after its first part
    await sleep(SILENCE_LIMIT / 6)
    for number in range(10):
        connection.send(1, number, b'x' * FRAME_SIZE * (20 - number))
        await sleep(SILENCE_LIMIT / 3)
        connection.cancel(number)
    assert transport.was_aborted


async def test_large_message_arrives_although_a_slow_network_buffers_it() -> None:
    """A ping arrives only after the whole message, long after the silence limit."""
    arrived: list[int] = []
    sender, to_receiver = connected()
    receiver, to_sender = connected(lambda _kind, number, _data: arrived.append(number))
    sender.send(1, 7, LARGE)
    await until_sent(sender)
    while not arrived:
        await sleep(SILENCE_LIMIT / 4)
        receiver.data_received(bytes(to_receiver.sent[:FRAME_SIZE]))
        del to_receiver.sent[:FRAME_SIZE]
        if to_sender.sent:
            sender.data_received(bytes(to_sender.sent))
            to_sender.sent.clear()
        assert sender.is_open
    assert arrived == [7]


async def test_pings_are_answered_but_cannot_fill_the_memory() -> None:
    connection, transport = connected()
    connection.data_received(frames_of(PING))
    assert messages_in(transport.sent) == [(PONG, 0, b'')]
    transport.is_blocked = True
    connection.data_received(frames_of(PING) * FRAME_SIZE)
    assert connection.unsent < 2 * FRAME_SIZE


@pytest.mark.parametrize('size', [1000, 10 * FRAME_SIZE])
async def test_connection_reads_no_more_while_the_other_end_does_not_read(size: int) -> None:
    """So a peer that reads no replies cannot send more requests. Large replies count, too."""
    connection, transport = connected(unsent_limit=20 * FRAME_SIZE)
    transport.is_blocked = True
    while transport.is_reading:
        assert connection.unsent <= 20 * FRAME_SIZE
        connection.send(1, 1, b'x' * size)
    waiting = asyncio.create_task(connection.wait_writable())
    await sleep(0)
    assert not waiting.done()
    transport.unblock()
    await waiting
    assert transport.is_reading


# closing


async def test_close_delivers_everything_that_was_sent_before() -> None:
    """Large messages are included. Messages after `close` are not sent."""
    connection, transport = connected()
    connection.send(1, 1, LARGE)
    connection.send(1, 2, b'small')
    connection.close('the reason')
    connection.send(1, 3, b'too late')
    await until_sent(connection)
    sent = [(1, 2, b'small'), (1, 1, LARGE), (CLOSE, 0, b'the reason')]
    assert messages_in(transport.sent) == sent


async def test_closing_connection_ends_although_its_last_message_is_cancelled() -> None:
    """The other end gets the reason, and closes the connection."""
    connection, transport = connected()
    connection.send(1, 1, LARGE)
    connection.close('the reason')
    connection.cancel(1)
    assert messages_in(transport.sent) == [(CLOSE, 0, b'the reason')]


async def test_connection_is_aborted_if_the_other_end_does_not_close_it() -> None:
    connection, transport = connected()
    connection.close('the reason')
    await sleep(CLOSE_TIMEOUT * 0.9)
    assert not transport.is_closing()
    await sleep(CLOSE_TIMEOUT * 0.2)
    assert transport.was_aborted


async def test_closing_connection_is_aborted_if_the_other_end_sends_but_does_not_read() -> None:
    connection, transport = connected()
    transport.is_blocked = True
    connection.send(1, 1, LARGE)
    await sleep(0)
    connection.close('the reason')
    for _ in range(10):
        connection.data_received(frames_of(1, 1))
        await sleep(SILENCE_LIMIT / 5)
    assert transport.was_aborted


async def test_connection_is_closed_when_the_other_end_asks_for_it() -> None:
    """The reason says that the connection was not lost."""
    connection, transport = connected()
    connection.data_received(frames_of(CLOSE, data=b'the reason'))
    await connection.ended
    assert connection.close_reason == 'the reason'
    assert not transport.was_aborted


async def test_frames_after_the_request_to_close_do_not_use_the_closed_transport() -> None:
    connection, _ = connected()
    connection.data_received(frames_of(CLOSE, data=b'one') + frames_of(PING) + frames_of(CLOSE))
    await connection.ended


async def test_connection_that_has_ended_does_not_abort_its_transport() -> None:
    """That of asyncio raises `AttributeError` then, if it was closed with unsent data."""
    connection, transport = connected()
    connection.connection_lost(None)
    connection.abort()
    assert not transport.was_aborted


# memory


async def test_large_message_waits_unread_for_memory_and_neither_end_seems_silent() -> None:
    budget, data, received = Budget(len(LARGE)), frames_of(1, 7, LARGE), []
    others = budget.claim(1)
    connection, transport = connected(lambda *message: received.append(message), budget=budget)
    connection.data_received(data[:50_000])
    for _ in range(int(4 * SILENCE_LIMIT)):
        transport.sent.clear()
        await sleep(0.5)
        assert Message(PONG) in messages_in(transport.sent)
    assert (connection.is_open, transport.is_reading) == (True, False)
    others.release()
    assert (budget.used, transport.is_reading) == (len(LARGE), True)
    connection.data_received(data[50_000:])
    assert (budget.used, received) == (0, [(1, 7, LARGE)])


async def test_memory_goes_to_the_next_connection_when_one_is_lost_or_needs_it_no_more() -> None:
    budget, data = Budget(len(LARGE)), frames_of(1, 7, LARGE)
    connections, transports = zip(*(connected(budget=budget) for _ in range(4)), strict=True)
    for connection in connections:
        connection.data_received(data[:50_000])
    connections[2].data_received(data[50_000:])  # it was read before the pause
    assert [each.is_reading for each in transports] == [True, False, True, False]
    for connection in connections[1::-1]:
        connection.abort()
        await connection.ended
    assert (transports[3].is_reading, budget.used, len(budget.waiting)) == (True, len(LARGE), 0)
