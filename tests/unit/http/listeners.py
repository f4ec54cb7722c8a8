"""A listening node with access rules."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import ClientSession

from consensual.http import Receiver, Sender
from consensual.machines import KeyValueStore
from consensual.raft import Node
from consensual.testing.free_ports import free_url


@asynccontextmanager
async def listening(**options: Any) -> AsyncIterator[tuple[Node, ClientSession]]:
    """Serve a detached node; yield it, and an HTTP session for its URL.

    options: arguments of `Receiver`. A client token or an operator token gets a peer token.
    """
    if options.keys() & {'client_token', 'operator_token'}:
        options.setdefault('peer_token', 'of peers')
    url = free_url()
    node = Node.from_url(url, sender=Sender(url), state_machine=KeyValueStore())
    async with Receiver(node, **options), node, ClientSession(url) as session:
        yield node, session
