"""The two ends of a connection between nodes: a `Sender`, and a `Receiver` with a fake node."""

from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

from yarl import URL

from consensual.http import Receiver, Sender
from consensual.raft import MessageKind
from consensual.testing.conformance.transport.harness import FakeNode, echo
from consensual.testing.free_ports import free_url

Send = Callable[[Any], Coroutine[Any, Any, Any]]

KIND = MessageKind.APPEND_ENTRIES
"""Any kind of message: a fake node ignores it."""


@asynccontextmanager
async def listening(answer: Any = echo, **options: Any) -> AsyncIterator[FakeNode]:
    """Serve a fake node. By default, it replies with the messages that it receives.

    options: keyword arguments of `Receiver`.
    """
    node = FakeNode(free_url('https' if 'ssl' in options else 'http'), answer)
    async with Receiver(node, **options):
        yield node


@asynccontextmanager
async def sending_to(url: URL, own_url: Any = None, **options: Any) -> AsyncIterator[Send]:
    """Yield a function that sends a message to that URL, and returns the reply.

    own_url, options: arguments of `Sender`.
    """
    async with Sender(own_url or free_url(), **options) as sender:
        sender.urls = [url]
        yield lambda message: sender.send(kind=KIND, message=message, url=url)


async def reply_of(url: URL, **options: Any) -> Any:
    """Send the message `{'a': 1}` on a new connection; return the reply. See `sending_to`."""
    async with sending_to(url, **options) as send:
        return await send({'a': 1})
