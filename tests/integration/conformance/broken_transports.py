"""Mutants of the in-memory transport: each breaks one rule for transports (docs/design.md, §2).

`test_suites_can_fail` names the test of the conformance suite that each mutant must fail.
"""

import asyncio
import json
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, MutableMapping
from contextlib import suppress
from typing import Any

import msgspec
from yarl import URL

from consensual.raft import MessageKind, ReceiverUnavailable, communication
from consensual.raft.errors import ConsensualError
from consensual.raft.interfaces import Endpoint, OnReply


class CorrectSender(communication.Sender):
    """Sender that obeys all rules. Each mutant overrides `carry` to break one."""

    def __init__(self, urls: Collection[URL], nodes: Mapping[str, Endpoint]) -> None:
        super().__init__(urls, nodes)
        self.nodes = nodes
        self.lock = asyncio.Lock()

    async def send(self, *, kind: MessageKind, message: Any, url: URL) -> Any:
        return await self.carry(kind, message, url)

    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        return await super().send(kind=kind, message=message, url=url)


def same(value: Any) -> Any:
    return value


def changing(
    *, kinds: Any = same, messages: Any = same, replies: Any = same
) -> type[CorrectSender]:
    """Return a mutant that passes each kind, message or reply through a function."""

    class Changes(CorrectSender):
        async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
            return replies(await super().carry(kinds(kind), messages(message), url))

    return Changes


def refusing(is_refused: Callable[[MessageKind, Any], bool]) -> type[CorrectSender]:
    """Return a mutant that refuses some messages, by their kind and content."""

    class Refuses(CorrectSender):
        async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
            if is_refused(kind, message):
                raise ReceiverUnavailable('refused')
            return await super().carry(kind, message, url)

    return Refuses


def rounded(value: Any) -> Any:
    return json.loads(json.dumps(value), parse_float=lambda digits: round(float(digits), 9))


VOTE, PRE_VOTE = MessageKind.REQUEST_VOTE, MessageKind.REQUEST_PRE_VOTE

RoundsFloats = changing(messages=rounded)
LosesKeysWhoseValueIsNone = changing(
    messages=lambda message: {key: value for key, value in message.items() if value is not None}
)
TurnsIntsIntoFloats = changing(replies=lambda reply: json.loads(json.dumps(reply), parse_int=float))
SendsKindsAsNumbers = changing(kinds=int)
SwapsKinds = changing(kinds=lambda kind: {VOTE: PRE_VOTE, PRE_VOTE: VOTE}.get(kind, kind))
LosesProposals = refusing(lambda kind, _: kind is MessageKind.PROPOSE)
LosesVoteRequests = refusing(lambda kind, _: kind is VOTE)
RefusesMoreThanOneMegabyte = refusing(lambda _, message: len(json.dumps(message)) > 1 << 20)


class RepliesWithTheMessage(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        await super().carry(kind, message, url)
        return message


class MixesUpReplies(CorrectSender):
    """Returns the latest reply, which may belong to another message."""

    latest: Any = None

    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        self.latest = await super().carry(kind, message, url)
        await asyncio.sleep(0)
        return self.latest


class IgnoresUrls(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        sender = communication.Sender([url], self.nodes)
        return await sender.send(kind=kind, message=message, url=url)


class KeepsEarlierUrls(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        self.known = {*getattr(self, 'known', ()), *self.urls}
        sender = communication.Sender(self.known, self.nodes)
        return await sender.send(kind=kind, message=message, url=url)


class RaisesOSErrors(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        try:
            return await super().carry(kind, message, url)
        except ReceiverUnavailable as error:
            raise ConnectionRefusedError(111, str(error)) from error


class WaitsWithoutAReceiver(CorrectSender):
    """Obeys all rules, too. It cannot notice that no reply will come: the node cancels the call."""

    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        if url not in self.urls:
            raise ReceiverUnavailable(f'{url} is not a known peer')
        try:
            return await super().carry(kind, message, url)
        except Exception:  # noqa: BLE001 - a receiver may ignore a message that fails
            return await self.wait()

    async def wait(self) -> Any:
        return await asyncio.get_running_loop().create_future()


class WaitsInSpiteOfACancellation(WaitsWithoutAReceiver):
    async def wait(self) -> Any:
        with suppress(asyncio.CancelledError):
            await super().wait()
        raise ReceiverUnavailable('no reply')


class ReturnsNoneForAStoppedNode(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        try:
            return await super().carry(kind, message, url)
        except ReceiverUnavailable as error:
            if error.__cause__ is None:  # there is no receiver
                raise
            return None  # the node itself raised an error, because it is stopped


class RepliesWithTheError(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        try:
            return await super().carry(kind, message, url)
        except ConsensualError as error:
            return {'error': str(error)}


class RepliesWithStatus500(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        try:
            return await super().carry(kind, message, url)
        except (ValueError, LookupError):
            return {'status': 500}


class HangsAfterAnError(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        await self.lock.acquire()
        reply = await super().carry(kind, message, url)
        self.lock.release()  # not reached after an error
        return reply


class SendsOneAtATime(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        async with self.lock:
            return await super().carry(kind, message, url)


class SendsOneAtATimeToEachNode(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        locks = self.__dict__.setdefault('locks', defaultdict(asyncio.Lock))
        async with locks[url]:
            return await super().carry(kind, message, url)


class SharesAPool(CorrectSender):
    """Like `asyncio.to_thread` around a blocking call with a timeout, on a host with many cores."""

    def __init__(self, urls: Collection[URL], nodes: Mapping[str, Endpoint]) -> None:
        super().__init__(urls, nodes)
        self.pools: dict[URL | None, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(32))

    def pool_for(self, _url: URL) -> asyncio.Semaphore:
        return self.pools[None]

    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        try:
            async with self.pool_for(url), asyncio.timeout(5):
                return await super().carry(kind, message, url)
        except TimeoutError as error:
            raise ReceiverUnavailable('timed out') from error


class HasAPoolForEachPeer(SharesAPool):
    """Obeys all rules."""

    def pool_for(self, url: URL) -> asyncio.Semaphore:
        return self.pools[url]


class RefusesCallsBeyondItsPool(HasAPoolForEachPeer):
    """Does not hold up other peers either, although calls to a silent one end early."""

    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        if self.pool_for(url).locked():
            raise ReceiverUnavailable('too many calls are open')
        return await super().carry(kind, message, url)


class IgnoresCancellation(CorrectSender):
    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        sending = asyncio.ensure_future(super().carry(kind, message, url))
        try:
            return await asyncio.shield(sending)
        except asyncio.CancelledError:
            return await sending


class ReadsLateReplies(CorrectSender):
    """Keeps the connection of a cancelled call. The next call then reads the late reply there."""

    connection: asyncio.Queue[Any] | None = None

    async def carry(self, kind: MessageKind, message: Any, url: URL) -> Any:
        connection, self.connection = self.connection or asyncio.Queue(), None

        def add_reply(carrying: asyncio.Future[Any]) -> None:
            _ = carrying.cancelled() or carrying.exception()  # or asyncio logs it if it is not read
            connection.put_nowait(carrying)

        asyncio.ensure_future(super().carry(kind, message, url)).add_done_callback(add_reply)
        try:
            return (await connection.get()).result()
        finally:
            self.connection = connection


class CorrectDirectSender(CorrectSender):
    """Sender with the optional method `post`. Each mutant breaks a rule for it."""

    def post(
        self, *, kind: MessageKind, data: bytes, url: URL, on_reply: OnReply
    ) -> Callable[[], Any]:
        return asyncio.create_task(self.exchange(kind, data, url, on_reply)).cancel

    async def exchange(self, kind: MessageKind, data: bytes, url: URL, on_reply: OnReply) -> None:
        try:
            reply = await self.carry(kind, msgspec.msgpack.decode(data), url)
        except ConsensualError as error:
            on_reply(error)
        else:
            on_reply(msgspec.msgpack.encode(reply))


def posting(mutant: type[CorrectSender]) -> type[CorrectSender]:
    """Return a sender with the method `post`, which has the error of another mutant."""
    return type(f'Posting{mutant.__name__}', (CorrectDirectSender, mutant), {})


class RefusesBeforePostReturns(CorrectDirectSender):
    def post(
        self, *, kind: MessageKind, data: bytes, url: URL, on_reply: OnReply
    ) -> Callable[[], Any]:
        if url not in self.urls:
            on_reply(ReceiverUnavailable('unknown URL'))
            return lambda: None
        return super().post(kind=kind, data=data, url=url, on_reply=on_reply)


class RepliesTwice(CorrectDirectSender):
    async def exchange(self, kind: MessageKind, data: bytes, url: URL, on_reply: OnReply) -> None:
        await super().exchange(kind, data, url, on_reply)
        await super().exchange(kind, data, url, on_reply)


class IgnoresTheCancellationOfPosts(CorrectDirectSender):
    def post(
        self, *, kind: MessageKind, data: bytes, url: URL, on_reply: OnReply
    ) -> Callable[[], Any]:
        super().post(kind=kind, data=data, url=url, on_reply=on_reply)
        return lambda: None


class LosesErrorsOfPosts(CorrectDirectSender):
    async def exchange(self, kind: MessageKind, data: bytes, url: URL, on_reply: OnReply) -> None:
        def ignore_errors(reply: Any) -> None:
            if isinstance(reply, bytes):
                on_reply(reply)

        await super().exchange(kind, data, url, ignore_errors)


class PostsErrorsAsReplies(CorrectDirectSender):
    async def exchange(self, kind: MessageKind, data: bytes, url: URL, on_reply: OnReply) -> None:
        def encode_errors(reply: Any) -> None:
            on_reply(reply if isinstance(reply, bytes) else msgspec.msgpack.encode(str(reply)))

        await super().exchange(kind, data, url, encode_errors)


class CorrectReceiver(communication.Receiver):
    """Receiver that obeys all rules. Each mutant overrides a method to break one."""

    def __init__(self, node: Endpoint, nodes: MutableMapping[str, Any]) -> None:
        super().__init__(node, nodes)
        self.node = node
        self.nodes = nodes


class IsAlwaysRunning(CorrectReceiver):
    @property
    def is_running(self) -> bool:
        return True


class StartsOnlyOnce(CorrectReceiver):
    was_started = False

    def start(self) -> None:
        if not self.was_started:
            super().start()
            self.was_started = True


class IgnoresASecondStart(CorrectReceiver):
    def start(self) -> None:
        if not self.is_running:
            super().start()


class StopsWhenStartedTwice(CorrectReceiver):
    def start(self) -> None:
        if self.is_running:
            self.stop()
            raise RuntimeError('running already')
        super().start()


class ReplacesTheOtherReceiver(CorrectReceiver):
    def start(self) -> None:
        if not self.is_running:
            self.nodes.pop(self.node.url.authority, None)
        super().start()


class StopsTheOtherReceiver(CorrectReceiver):
    def stop(self) -> None:
        super().stop()
        self.nodes.pop(self.node.url.authority, None)


class CannotStopTwice(CorrectReceiver):
    def stop(self) -> None:
        if not self.is_running:
            raise RuntimeError('not running')
        super().stop()


class KeepsListening(CorrectReceiver):
    def stop(self) -> None:
        is_running = self.is_running
        super().stop()
        if is_running:
            self.nodes[self.node.url.authority] = self.node


class ListensBeforeStart(CorrectReceiver):
    def __init__(self, node: Endpoint, nodes: MutableMapping[str, Any]) -> None:
        super().__init__(node, nodes)
        nodes[node.url.authority] = node

    def start(self) -> None:
        self.nodes.pop(self.node.url.authority, None)
        super().start()
