"""Closing a server of asyncio while clients connect to it."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from socket import socket


async def stop_accepting(listeners: Iterable[socket]) -> None:
    """Accept no more connections, and wait until each accepted one has reached its handler.

    Call it before `Server.close`, which leaks a connection that has no transport yet (CPython,
    gh-109564). The `ResourceWarning` would fail a later test, during a garbage collection.
    """
    loop = asyncio.get_running_loop()
    for listener in listeners:
        with suppress(NotImplementedError):  # the default event loop of Windows
            loop.remove_reader(listener.fileno())
    for _ in range(3):  # one turn each for the transport, `connection_made` and the handler
        await asyncio.sleep(0)
