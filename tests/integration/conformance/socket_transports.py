"""A correct transport over TCP, and the typical mistakes in such transports.

`MISTAKES` names the test of the conformance suite that finds each one.
"""

import asyncio
import json
import socket
import time
from collections import defaultdict
from contextlib import suppress
from itertools import count
from typing import Any

from yarl import URL

from consensual import raft
from consensual.raft.interfaces import Endpoint
from tests.support.servers import stop_accepting

LIMIT = 1 << 24
"""Bytes of the longest line that can be received."""


class Connection:
    """A connection to a peer. Each message is a line with a number, which its reply repeats."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.replies: dict[int, asyncio.Future[Any]] = {}
        self.numbers = count()
        self.replies_count = 0
        self.is_over = False
        self.reading = asyncio.create_task(self.read())

    async def exchange(self, kind: raft.MessageKind, message: Any) -> Any:
        number, before = next(self.numbers), self.replies_count
        reply = self.replies[number] = asyncio.get_running_loop().create_future()
        try:
            await self.write([number, kind, message])
            return await reply
        except asyncio.CancelledError:
            if self.replies_count == before:
                self.give_up()
            raise
        finally:
            del self.replies[number]

    async def write(self, value: Any) -> None:
        self.writer.write(json.dumps(value).encode() + b'\n')
        await self.writer.drain()

    def give_up(self) -> None:
        """Close the connection, because nothing arrived on it during a call: it may be dead."""
        self.end()

    async def read(self) -> None:
        try:
            while line := await self.reader.readline():
                self.replies_count += 1
                number, reply = json.loads(line)
                if number in self.replies:
                    self.settle(self.replies[number], reply)
        except OSError:
            self.handle_reset()
        else:
            self.end()

    def settle(self, future: asyncio.Future[Any], reply: Any) -> None:
        if not future.done():
            future.set_result(reply)

    def handle_reset(self) -> None:
        self.end()

    def end(self) -> None:
        self.is_over = True
        self.writer.close()
        for future in self.replies.values():
            if not future.done():
                future.set_exception(ConnectionError('the connection was closed'))


class SocketSender(raft.Sender):
    """Sender that obeys all rules. It keeps one connection to each peer."""

    urls = ()

    def __init__(self, connection_type: type[Connection] = Connection) -> None:
        self.connection_type = connection_type
        self.connecting: dict[URL, asyncio.Task[Connection]] = {}

    async def send(self, *, kind: raft.MessageKind, message: Any, url: URL) -> Any:
        if url not in self.urls:
            raise raft.ReceiverUnavailable(f'{url} is not a known peer')
        try:
            reply = await self.exchange(kind, message, url)
        except OSError as error:
            raise raft.ReceiverUnavailable(f'no reply from {url}: {error}') from error
        if reply is None:
            raise raft.ReceiverUnavailable(f'{url} refused the message')
        return reply

    async def exchange(self, kind: raft.MessageKind, message: Any, url: URL) -> Any:
        connecting = self.connecting.get(url)
        if connecting is None or is_over(connecting):
            connecting = self.connecting[url] = asyncio.create_task(self.connect(url))
        return await (await asyncio.shield(connecting)).exchange(kind, message)

    async def connect(self, url: URL) -> Connection:
        return self.connection_type(*await asyncio.open_connection(url.host, url.port, limit=LIMIT))

    async def close(self) -> None:
        for connecting in self.connecting.values():
            if connecting.done() and connecting.exception() is None:
                connecting.result().writer.close()
            connecting.cancel()


def is_over(connecting: asyncio.Task[Connection]) -> bool:
    return connecting.done() and (connecting.exception() is not None or connecting.result().is_over)


class SocketReceiver(raft.Receiver):
    """Receiver that obeys all rules."""

    is_running = False

    def __init__(self, node: Endpoint) -> None:
        self.node = node
        self.writers: set[asyncio.StreamWriter] = set()
        self.tasks: set[asyncio.Task[None]] = set()
        self.server: asyncio.Server | None = None

    async def start(self) -> None:
        if self.is_running:
            raise RuntimeError('the receiver is running already')
        host, port = self.node.url.host, self.node.url.port
        self.server = await asyncio.start_server(self.serve, host, port, limit=LIMIT)
        self.is_running = True

    async def stop(self) -> None:
        if self.server is not None:
            await stop_accepting(self.server.sockets)
            self.server.close()
        for writer in self.writers:
            writer.close()
        self.is_running = False

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.add(writer)
        try:
            while line := await reader.readline():
                task = asyncio.create_task(self.answer(writer, *json.loads(line)))
                self.tasks.add(task)
                task.add_done_callback(self.tasks.discard)
        except OSError:
            pass
        finally:
            self.writers.discard(writer)
            writer.close()

    async def answer(
        self, writer: asyncio.StreamWriter, number: int, kind: int, message: Any
    ) -> None:
        try:
            reply = await self.node.receive(kind=raft.MessageKind(kind), message=message)
        except Exception:  # noqa: BLE001 - any error fails only this message
            reply = None
        writer.write(json.dumps([number, reply]).encode() + b'\n')


# Typical mistakes.


class StaysOpenInSilence(Connection):
    def give_up(self) -> None:
        pass


class SettlesCancelledFutures(StaysOpenInSilence):
    def settle(self, future: asyncio.Future[Any], reply: Any) -> None:
        future.set_result(reply)


class StopsReadingAfterAReset(StaysOpenInSilence):
    """Later messages are written to the old connection."""

    def handle_reset(self) -> None:
        pass


class MixesLargeMessages(Connection):
    """Awaits between the parts of a message, so that another one can begin in between."""

    async def write(self, value: Any) -> None:
        text = json.dumps(value)
        for start in range(0, len(text), 1 << 16):
            self.writer.write(text[start : start + (1 << 16)].encode())
            await self.writer.drain()
        self.writer.write(b'\n')


class ConnectsToOnePeerAtATime(SocketSender):
    def __init__(self) -> None:
        super().__init__()
        self.lock = asyncio.Lock()

    async def connect(self, url: URL) -> Connection:
        async with self.lock:
            return await super().connect(url)


class NeedsAReplyIn100Milliseconds(SocketSender):
    async def exchange(self, kind: raft.MessageKind, message: Any, url: URL) -> Any:
        return await asyncio.wait_for(super().exchange(kind, message, url), 0.1)


class LeavesConnectionsOpen(SocketSender):
    """Opens a connection for each message, and does not close it if the call is cancelled."""

    def __init__(self) -> None:
        super().__init__()
        self.opened: defaultdict[URL, list[Connection]] = defaultdict(list)

    async def exchange(self, kind: raft.MessageKind, message: Any, url: URL) -> Any:
        connection = await self.connect(url)
        self.opened[url].append(connection)
        connection.give_up = lambda: None  # type: ignore[method-assign]
        reply = await connection.exchange(kind, message)
        connection.writer.close()
        return reply


class AcceptsFourMebibytes(SocketSender):
    async def exchange(self, kind: raft.MessageKind, message: Any, url: URL) -> Any:
        if len(json.dumps(message)) > 4 << 20:
            raise ConnectionError('message too long')
        return await super().exchange(kind, message, url)


class BlocksTheLoop(SocketReceiver):
    async def answer(self, *arguments: Any) -> None:
        time.sleep(0.05)  # noqa: ASYNC251 - the mistake
        await super().answer(*arguments)


class MatchesRepliesByOrder(Connection):
    """The reply to a cancelled call is taken for that to the next one."""

    def settle(self, future: asyncio.Future[Any], reply: Any) -> None:  # noqa: ARG002
        waiting = [one for one in self.replies.values() if not one.done()]
        if waiting:
            waiting[0].set_result(reply)


class NeverConnectsAgain(SocketSender):
    """Never looks whether the connection still works, only whether there is one."""

    async def exchange(self, kind: raft.MessageKind, message: Any, url: URL) -> Any:
        if url not in self.connecting:
            self.connecting[url] = asyncio.create_task(self.connect(url))
        return await (await asyncio.shield(self.connecting[url])).exchange(kind, message)


class WaitsAfterAFailure(SocketSender):
    """Does not try to connect for a minute after it has failed."""

    def __init__(self) -> None:
        super().__init__()
        self.failed_at: dict[URL, float] = {}

    async def connect(self, url: URL) -> Connection:
        if time.monotonic() < self.failed_at.get(url, 0) + 60:
            raise ConnectionError('the peer was not reachable a moment ago')
        try:
            return await super().connect(url)
        except OSError:
            self.failed_at[url] = time.monotonic()
            raise


class BlocksAThreadPerMessage(SocketSender):
    """asyncio has few threads, which all wait for a peer that does not answer."""

    async def exchange(self, kind: raft.MessageKind, message: Any, url: URL) -> Any:
        return await asyncio.to_thread(self.call, kind, message, url)

    def call(self, kind: raft.MessageKind, message: Any, url: URL) -> Any:
        with socket.create_connection((url.host, url.port), timeout=5) as opened:
            opened.sendall(json.dumps([0, kind, message]).encode() + b'\n')
            line = opened.makefile().readline()
            if not line:
                raise ConnectionError('no reply')
            return json.loads(line)[1]


class IgnoresTheCancellation(SocketSender):
    async def exchange(self, kind: raft.MessageKind, message: Any, url: URL) -> Any:
        try:
            return await super().exchange(kind, message, url)
        except asyncio.CancelledError as error:
            raise ConnectionError('cancelled') from error


class AnswersInOrder(SocketReceiver):
    """Reads the next message after it has answered the last one."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.add(writer)
        with suppress(OSError):
            while line := await reader.readline():
                await self.answer(writer, *json.loads(line))
        writer.close()


class KeepsOldConnections(SocketReceiver):
    """Closes the listening socket only."""

    async def stop(self) -> None:
        self.writers.clear()
        await super().stop()


class LeavesItsSocketOpen(SocketReceiver):
    """Only a second call of `stop` closes the listening socket."""

    async def stop(self) -> None:
        if self.is_running:
            self.is_running = False
        else:
            await super().stop()


class ReadsShortLines(SocketReceiver):
    """Does not change the limit of `readline`, which is 64 KiB."""

    async def start(self) -> None:
        if self.is_running:
            raise RuntimeError('the receiver is running already')
        self.server = await asyncio.start_server(self.serve, self.node.url.host, self.node.url.port)
        self.is_running = True


class ListensInTheBackground(SocketReceiver):
    """`start` returns before the port is open, and cannot report that it is in use."""

    async def start(self) -> None:
        if self.is_running:
            raise RuntimeError('the receiver is running already')
        self.is_running = True
        self.tasks.add(asyncio.create_task(self.listen()))

    async def stop(self) -> None:
        await asyncio.gather(*self.tasks)  # or the port could be opened later, and stay open
        await super().stop()

    async def listen(self) -> None:
        await asyncio.sleep(0.01)
        with suppress(OSError):
            self.server = await asyncio.start_server(
                self.serve, self.node.url.host, self.node.url.port, limit=LIMIT
            )


class UsesAnEventLoopOfItsOwn(SocketReceiver):
    """Calls the node in a thread with another event loop."""

    async def answer(self, *arguments: Any) -> None:
        writer, number, kind, message = arguments

        def call() -> Any:
            return asyncio.run(self.node.receive(kind=raft.MessageKind(kind), message=message))

        try:
            reply = await asyncio.to_thread(call)
        except Exception:  # noqa: BLE001 - any error fails only this message
            reply = None
        writer.write(json.dumps([number, reply]).encode() + b'\n')


class SubscribesOnlyOnce(SocketReceiver):
    """Each message passes a connection that `start` has opened, as if to a broker."""

    async def start(self) -> None:
        with socket.create_server(('127.0.0.1', 0)) as broker:
            self.inbox, subscription = await asyncio.open_connection(*broker.getsockname())
            _, self.publisher = await asyncio.open_connection(sock=broker.accept()[0])
        self.writers |= {subscription, self.publisher}
        self.lock = asyncio.Lock()
        await super().start()

    async def answer(self, *arguments: Any) -> None:
        with suppress(OSError):
            async with self.lock:
                self.publisher.write(b'!')
                if await self.inbox.read(1):
                    await super().answer(*arguments)


MISTAKES: list[tuple[Any, str, str]] = [
    (SubscribesOnlyOnce, 'lost_connection_of_a_receiver_is_replaced', 'went deaf'),
    (AcceptsFourMebibytes, 'largest_message_arrives_unchanged', 'raise the limit'),
    (MixesLargeMessages, 'large_messages_can_be_sent_at_the_same_time', 'same time'),
    (
        NeedsAReplyIn100Milliseconds,
        'reply_may_take_as_long_as_an_election_timeout',
        'did not wait for a reply that took 0.4 s',
    ),
    (BlocksTheLoop, 'messages_do_not_block_the_event_loop', 'blocked the event loop'),
    (
        SettlesCancelledFutures,
        'send_can_be_cancelled_at_every_step',
        'a send was cancelled .* the peer is lost',
    ),
    (
        LeavesConnectionsOpen,
        'cancelled_send_releases_its_connection',
        r'40 cancelled sends left 8\d connections open',
    ),
    (
        StopsReadingAfterAReset,
        'connection_that_was_reset_is_replaced',
        'was reset.* the peer is lost',
    ),
    (
        StaysOpenInSilence,
        'connection_to_a_vanished_host_is_replaced',
        'vanished without closing its connections.* the peer is lost',
    ),
    (
        ConnectsToOnePeerAtATime,
        'unreachable_host_does_not_delay_messages_to_others',
        'another host is unreachable.* the peer is lost',
    ),
    (MatchesRepliesByOrder, 'each_of_many_concurrent_sends_gets_its_own_reply', 'timeout'),
    (NeverConnectsAgain, 'stopped_receiver_can_be_started_again', 'Connection lost'),
    (
        WaitsAfterAFailure,
        'send_without_a_running_receiver_fails',
        'a receiver was started after messages to it had failed.* the peer is lost',
    ),
    (
        LeavesItsSocketOpen,
        'receiver_is_running_between_start_and_stop',
        'its stop returned too early.* The address must be free when stop returns',
    ),
    (BlocksAThreadPerMessage, 'unanswered_sends_do_not_delay_others', 'timeout'),
    (
        IgnoresTheCancellation,
        'cancelled_send_does_not_affect_later_ones',
        'a cancelled send must end with CancelledError',
    ),
    (AnswersInOrder, 'unanswered_sends_do_not_delay_others', 'timeout.* one message after another'),
    (
        KeepsOldConnections,
        'stopped_receiver_accepts_no_messages',
        'a receiver that was stopped must raise ReceiverUnavailable',
    ),
    (ReadsShortLines, 'large_messages_arrive_unchanged', 'to a running receiver raised'),
    (ListensInTheBackground, 'start_at_an_address_in_use_raises_os_error', 'must raise OSError'),
    (UsesAnEventLoopOfItsOwn, 'message_arrives_unchanged', 'on another event loop'),
]
"""Each mistake, the test that finds it, and what its message says (a regular expression)."""
