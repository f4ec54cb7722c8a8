"""`ForwardedConnections`: TCP connections that can be lost as in a power failure, or reset."""

import socket
import struct
from collections.abc import Collection
from contextlib import ExitStack, suppress
from threading import Thread
from typing import Any, Self, Union
from unittest.mock import patch

Address = Union[str, bytes, tuple[Any, ...]]

_connect = socket.socket.connect
_LOOPBACK = {socket.AF_INET: '127.0.0.1', socket.AF_INET6: '::1'}


class ForwardedConnections:
    """Routes the TCP connections that this process opens through proxies, so a test can break them.

    Use it in a `with` block. It replaces `socket.connect`, so it does not see the connections of
    libraries that are not written in Python, such as uvloop and gRPC.
    """

    def __init__(self) -> None:
        self._forwarders: dict[Address, socket.socket] = {}  # the listening proxy, by destination
        self._fillers: list[socket.socket] = []  # fill the queues; see `make_unreachable`
        # For each connection, the proxy's sockets to the client and to the destination.
        self._connections: list[tuple[socket.socket, socket.socket]] = []
        self._silent: set[socket.socket] = set()  # data that arrive on these are dropped
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        def connect(opened: socket.socket, address: Address) -> None:
            if opened.family not in _LOOPBACK or opened.type != socket.SOCK_STREAM:
                return _connect(opened, address)
            if address not in self._forwarders:
                forwarder = socket.create_server(
                    (_LOOPBACK[opened.family], 0), family=opened.family
                )
                self._forwarders[address] = forwarder
                Thread(target=self._accept, args=(forwarder, address), daemon=True).start()
            return _connect(opened, self._forwarders[address].getsockname())

        self._stack.enter_context(patch.object(socket.socket, 'connect', connect))
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()
        for opened in (*self._forwarders.values(), *self._fillers):
            _close(opened)
        for connection in self._connections:
            for end in connection:
                _close(end)

    @property
    def destinations(self) -> Collection[Address]:
        """The addresses to which connections were opened."""
        return {*self._forwarders}

    def silence(self) -> None:
        """Lose the present connections, as if the hosts had lost power. Neither end learns of it.

        New connections work, as if the hosts had returned.
        """
        self._silent.update(end for connection in self._connections for end in connection)

    def reset(self) -> None:
        """Reset the present connections, so that reads and writes raise `ConnectionResetError`."""
        for connection in self._connections:
            for end in connection:
                # Closing a connection with a linger time of 0 s resets it.
                end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0))
                end.close()
        self._connections.clear()

    def make_unreachable(self, destinations: Collection[Address]) -> None:
        """Let attempts to connect to these addresses hang, as if their hosts had no power."""
        for address in destinations:
            family = self._forwarders[address].family
            _close(self._forwarders[address])
            # The system ignores attempts to connect while the queue of new connections is full.
            full = socket.create_server((_LOOPBACK[family], 0), family=family, backlog=0)
            self._forwarders[address] = full
            for _ in range(3):
                filler = socket.socket(family)
                self._fillers.append(filler)
                filler.setblocking(False)
                with suppress(BlockingIOError):
                    _connect(filler, full.getsockname())

    def _accept(self, forwarder: socket.socket, address: Address) -> None:
        """Connect each new connection to the address, until the forwarder is closed."""
        with suppress(OSError):
            while True:
                near, _ = forwarder.accept()
                far = socket.socket(forwarder.family)
                self._connections.append((near, far))
                try:
                    _connect(far, address)
                except OSError:  # nothing listens there
                    _close(near)
                    continue
                for source, target in ((near, far), (far, near)):
                    Thread(target=self._copy, args=(source, target), daemon=True).start()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        """Copy the data from `source` to `target` until they end. After `silence`, drop them."""
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if source not in self._silent:
                    target.sendall(data)
            if source not in self._silent:
                target.shutdown(socket.SHUT_WR)


def _close(opened: socket.socket) -> None:
    with suppress(OSError):
        opened.shutdown(socket.SHUT_RDWR)  # ends the threads that wait for data
    opened.close()
