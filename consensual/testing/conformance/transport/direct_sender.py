"""`DirectSenderConformance`: tests of `DirectSender.post`, an optional part of a transport.

They are part of `TransportConformance`, and are skipped for a `Sender` without this method.
"""

import asyncio
from typing import Any

import msgspec
import pytest

from consensual.raft.errors import ConsensualError, InvalidMessage
from consensual.raft.interfaces import DirectSender, MessageKind, direct_sender_of
from consensual.testing.conformance.transport.harness import (
    KIND,
    LARGEST_MESSAGE,
    FakeNode,
    Responder,
    TransportUnderTest,
    always,
    count_concurrent_calls,
    difference,
    echo,
    failing,
)

MOST_STEPS = 300
"""Tests cancel a call after 0, 1, 2, … iterations of the event loop. This is the upper limit."""


class PostedMessage:
    """A message that was sent by `DirectSender.post`.

    replies: what `on_reply` got at each of its calls: the decoded reply, or a `ConsensualError`.
    cancel: cancels the call.
    """

    def __init__(
        self, transport: TransportUnderTest, sender: Any, name: str, message: Any, kind: MessageKind
    ) -> None:
        self.replies: list[Any] = []
        self._transport = transport
        self._has_reply = asyncio.Event()
        self.cancel = sender.post(
            kind=kind,
            data=msgspec.msgpack.encode(message),
            url=transport.url(name),
            on_reply=self._add,
        )
        assert not self.replies, 'on_reply was called before post had returned'

    def _add(self, reply: Any) -> None:
        is_error = isinstance(reply, ConsensualError)
        self.replies.append(reply if is_error else msgspec.msgpack.decode(reply))
        self._has_reply.set()

    async def reply(self) -> Any:
        """Wait for the reply or the error, and return it."""
        await self._transport.in_time(self._has_reply.wait(), 'the call to on_reply')
        return self.replies[0]


class DirectSenderConformance:
    """Mixin of `TransportConformance`, which has the hooks that these tests call."""

    async def test_posted_message_gets_its_reply(self) -> None:
        """Message, kind and reply arrive unchanged. Each of many calls gets its own reply."""
        async with _transport_of(self) as transport:
            sender, fake_node = await _direct_pair(transport)
            for kind in MessageKind:
                message = {'kind': int(kind), 'values': [None, 0.1, 2**63, 'ü"\\', {'': []}]}
                reply = await PostedMessage(transport, sender, 'a', message, kind).reply()
                assert fake_node.arrived[-1][0] is kind, f'{kind!r} did not arrive'
                text = difference(message, reply)
                assert text is None, f'a posted message or its reply was changed: {text}'
            count = count_concurrent_calls()
            posted = [_post(transport, sender, 'a', {'number': n}) for n in range(count)]
            for number, one in enumerate(posted):
                reply = await one.reply()
                assert reply == {'number': number}, f'call {number} got the reply {reply!r:.80}'

    async def test_large_posted_message_gets_its_reply(self) -> None:
        """A message can have two commands of 1 MiB, and thousands of small ones."""
        async with _transport_of(self) as transport:
            sender, fake_node = await _direct_pair(transport)
            message = {'entries': ['x' * (1 << 18), '日' * ((1 << 20) // 3)]}
            reply = await _post(transport, sender, 'a', message).reply()
            text = difference(message, reply)
            assert text is None, f'a large posted message or its reply was changed: {text}'
            fake_node.respond = always({})
            reply = await _post(transport, sender, 'a', LARGEST_MESSAGE).reply()
            assert reply == {}, (
                f'the largest message that a node can send did not arrive: {reply!r:.200}'
            )
            text = difference(LARGEST_MESSAGE, fake_node.arrived[-1][1])
            assert text is None, f'the largest message that a node can send was changed: {text}'

    async def test_post_calls_on_reply_once(self) -> None:
        """`on_reply` is called after `post` has returned, also if the message cannot be sent."""
        async with _transport_of(self) as transport:
            sender, _ = await _direct_pair(transport)
            posted = [_post(transport, sender, name, {}) for name in ('a', 'missing', 'unknown')]
            for one in posted:
                await one.reply()
            await _post(transport, sender, 'a', {}).reply()  # gives duplicate replies time to come
            for one in posted:
                assert len(one.replies) == 1, f'on_reply was called {len(one.replies)} times'

    async def test_cancelled_post_gets_no_reply(self) -> None:
        """`on_reply` is not called after `cancel`, not even with an error. Later calls work."""
        has_arrived = asyncio.Event()
        may_reply = asyncio.Event()

        async def respond(message: Any) -> Any:
            if message == 'wait':
                has_arrived.set()
                await may_reply.wait()
            return message

        async with _transport_of(self) as transport:
            sender, _ = await _direct_pair(transport, respond)
            cancelled = [
                _post(transport, sender, name, 'x') for name in ('a', 'missing', 'unknown')
            ]
            cancelled.append(_post(transport, sender, 'a', 'wait'))
            for one in cancelled[:3]:
                one.cancel()
            await transport.in_time(has_arrived.wait(), 'the arrival of a message')
            cancelled[3].cancel()
            may_reply.set()
            for name in ('a', 'missing', 'unknown'):
                reply = await _post(transport, sender, name, {}).reply()
                assert reply == {} or isinstance(reply, ConsensualError), (
                    f'the call after a cancelled one got the reply {reply!r:.200}'
                )
            for one in cancelled:
                assert not one.replies, f'a cancelled call got the reply {one.replies[0]!r:.200}'

    async def test_post_can_be_cancelled_at_every_step(self) -> None:
        """A call may be cancelled in the moment in which its reply arrives. Later calls work."""
        async with _transport_of(self) as transport:
            sender, _ = await _direct_pair(transport)
            await _post(transport, sender, 'a', {}).reply()  # later ones may use its connection
            for steps in range(MOST_STEPS):
                cancelled = _post(transport, sender, 'a', {'steps': steps})
                for _ in range(steps):
                    await asyncio.sleep(0)
                replies = [*cancelled.replies]
                cancelled.cancel()
                reply = await _post(transport, sender, 'a', {}).reply()
                situation = f'a call was cancelled {steps} event loop iterations after it started'
                assert reply == {}, f'{situation}. The next call got {reply!r:.200}'
                assert cancelled.replies == replies, (
                    f'{situation}. It still received a reply afterwards'
                )
                if replies:
                    break

    async def test_failed_post_gets_an_error(self) -> None:
        """`on_reply` gets a `ConsensualError` if there is no reply, or the URL is not in `urls`."""
        async with _transport_of(self) as transport:
            sender, fake_node = await _direct_pair(transport)
            fake_node.respond = failing(InvalidMessage('version?'))
            for name in ('a', 'missing', 'unknown'):
                reply = await _post(transport, sender, name, {}).reply()
                assert isinstance(reply, ConsensualError), (
                    'if there is no reply, on_reply must be called with a ConsensualError, not '
                    f'{reply!r:.200}'
                )
            fake_node.respond = echo
            assert await _post(transport, sender, 'a', {'a': 1}).reply() == {'a': 1}

    async def test_unanswered_posts_do_not_delay_others(self) -> None:
        """Twenty calls that get no reply do not delay calls to the same node or to another one."""
        test_ended = asyncio.Event()

        async def respond_late(message: Any) -> Any:
            if message == {'wait': True}:
                await test_ended.wait()
            return message

        async with _transport_of(self) as transport:
            await transport.running_receiver('silent', respond_late)
            sender, _ = await _direct_pair(transport)
            pending = [_post(transport, sender, 'silent', {'wait': True}) for _ in range(20)]
            try:
                for name in ('a', 'silent'):
                    assert await _post(transport, sender, name, {'a': 1}).reply() == {'a': 1}
            finally:
                test_ended.set()
                for one in pending:
                    one.cancel()


def _transport_of(suite: Any) -> TransportUnderTest:
    """Wrap the suite. Its type is `Any`, because the mixin itself does not have the hooks."""
    return TransportUnderTest(suite)


def _post(transport: TransportUnderTest, sender: Any, name: str, message: Any) -> PostedMessage:
    return PostedMessage(transport, sender, name, message, KIND)


async def _direct_pair(
    transport: TransportUnderTest, respond: Responder = echo
) -> tuple[DirectSender, FakeNode]:
    """Start the fake node 'a'; return a sender that may send to it, and the fake node.

    The sender may also send to 'silent', and to 'missing', where no receiver is running. It may not
    send to 'unknown', although a receiver runs there. Skip the test if the sender lacks `post`.
    """
    sender = direct_sender_of(await transport.sender('a', 'missing', 'silent'))
    if sender is None:
        pytest.skip('the Sender does not implement the optional post method')
    await transport.running_receiver('unknown')
    _, fake_node = await transport.running_receiver('a', respond)
    return sender, fake_node
