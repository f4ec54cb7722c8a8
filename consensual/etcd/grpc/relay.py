"""The gRPC listener. The node accepts its connections, and relays their bytes to grpcio.

grpcio could listen on the port itself. But it cannot close one of its connections, so the node
could neither drop a client that does not read, nor make room when connections without a token use
all file descriptors. With `_net.listener.Port` in front, both listeners of a node have the same TLS
and the same rules for connections.

grpcio listens on a port of the loopback address that the system chooses. It serves only the calls
that arrive through a `Relay`, so other processes of the machine cannot use it to avoid mutual TLS.

A connection is authorised after its first call with a valid token; see `GrpcServer`.

`Frames` knows just enough HTTP/2 (RFC 9113) for a `Relay` to insert a GOAWAY frame between grpcio's
frames. GOAWAY tells a client to use another connection.
"""

import socket
from asyncio import BaseTransport, Protocol, Task, TimerHandle, Transport, get_running_loop, sleep
from contextlib import suppress
from typing import cast

from consensual._host.fork import close_in_children
from consensual._host.resources import count_descriptors
from consensual._net.connections import detect_loss
from consensual._net.framing import limit_reads
from consensual._net.listener import UNAUTHORISED_LIMIT, LimitedConnections, Port
from consensual.etcd.errors import UNAVAILABLE, EtcdError
from consensual.tls import AnyContext

HEADER_SIZE = 9
"""Bytes before the payload of a frame. The first three are the size of the payload (§4.1)."""

GOAWAY = b'\0\0\x08\x07\0\0\0\0\0' + b'\x7f\xff\xff\xff' + b'\0\0\0\0'
"""A frame that forbids new calls, but lets all finish that the client has started (§6.8).

Its payload is the greatest possible id of a stream, and the code for "no error".
"""


class Frames:
    """Tracks the frame boundaries in the bytes that a server sends.

    Headers with more than 16 KiB would take several frames, which must not be separated. The
    responses of a node have no such headers.
    """

    __slots__ = '_has_started', '_header', '_remaining'

    def __init__(self) -> None:
        self._has_started = False
        self._header = b''  # the beginning of a header whose rest has not arrived
        self._remaining = 0  # bytes of the present payload

    @property
    def is_at_frame_boundary(self) -> bool:
        """Whether a frame may be inserted now: between two frames, and after the server's first."""
        return self._has_started and not self._header and not self._remaining

    def feed(self, data: bytes) -> None:
        """Advance over the next bytes that the server has sent."""
        self._has_started = True
        data, position = self._header + data, self._remaining
        while position + HEADER_SIZE <= len(data):
            position += HEADER_SIZE + int.from_bytes(data[position : position + 3])
        self._header, self._remaining = data[position:], max(position - len(data), 0)


LOOPBACK = '127.0.0.1'

UNAUTHORISED_SHARE, CLIENT_SHARE = 1 / 48, 1 / 16
"""Largest numbers of unauthorised and of authorised connections, as shares of the file descriptors.
A relayed connection takes three descriptors, so both kinds together use a quarter at most."""

UNAUTHORISED_BYTES = 1 << 16
"""Bytes after which a connection is not read any further, until a call on it is authorised."""

AUTHORISATION_TIMEOUT = 5.0
"""Seconds after which a connection that is paused by `UNAUTHORISED_BYTES` is closed."""


class Relay(Protocol):
    """Relays the connection of one client to grpcio ("the server" here), over a second connection.

    calls: the number of open calls. `GrpcServer` increments it, and later calls `end_call`.
    """

    def __init__(self, listener: 'GrpcListener') -> None:
        self.calls = 0
        self.is_authorised = False
        self._listener = listener
        self._client: Transport | None = None
        self._server: Transport | None = None
        self._early: list[bytes] = []  # what has arrived before grpcio was connected
        self._received = 0  # bytes, until the connection is authorised
        self._is_server_busy = False
        self._connecting: Task[None] | None = None
        self._deadline: TimerHandle | None = None
        self._peer = ''
        self._frames = Frames()  # follows the HTTP/2 frames that grpcio sends to the client
        self._must_send_away = False

    def __repr__(self) -> str:
        return f'Relay({self._peer!r}, calls={self.calls})'

    def abort(self) -> None:
        """Close the connection immediately. grpcio then cancels its calls."""
        if self._client is not None:
            self._client.abort()

    def authorise(self) -> None:
        """Mark the connection as authorised, which lifts the limit `UNAUTHORISED_BYTES`."""
        self.is_authorised = True
        self._control_reading()

    def send_away(self) -> None:
        """Send a GOAWAY frame as soon as possible, so that the client makes new calls elsewhere.

        grpcio itself sends one only when it stops, and then cancels the calls that are in transit.
        """
        self._must_send_away = True
        self._send_away_if_possible()

    def _send_away_if_possible(self) -> None:
        """Send the GOAWAY frame that is due, unless it would interrupt a frame of grpcio."""
        if (
            self._frames.is_at_frame_boundary
            and self._client is not None
            and not self._client.is_closing()
        ):
            self._must_send_away = False
            self._client.write(GOAWAY)

    def handle_server_data(self, data: bytes) -> None:
        """Send data of grpcio to the client."""
        if self._client is not None and not self._client.is_closing():
            self._client.write(data)
            self._frames.feed(data)
            if self._must_send_away:
                self._send_away_if_possible()

    def end_call(self) -> None:
        """Count the end of a call."""
        self.calls -= 1
        if not self.calls and not self.is_authorised:
            # Without open calls, grpcio holds none of the received data. Reset the count, so that
            # health checks, which need no token, do not add up to `UNAUTHORISED_BYTES`.
            self._received = 0
            self._control_reading()

    def connection_made(self, transport: BaseTransport) -> None:
        """Connect to grpcio."""
        self._client = cast('Transport', transport)
        self._listener.relays.add(self)
        detect_loss(transport)
        _tune(transport)
        self._connecting = get_running_loop().create_task(self._connect(self._client))

    async def _connect(self, client: Transport) -> None:
        loop = get_running_loop()
        try:
            connection = socket.socket()
        except OSError:  # no file descriptor is left
            return client.abort()
        try:
            close_in_children(connection)
            connection.setblocking(False)
            await loop.sock_connect(connection, (LOOPBACK, self._listener.inner_port))
            self._peer = f'ipv4:{LOOPBACK}:{connection.getsockname()[1]}'
            self._listener.by_peer[self._peer] = self
            await loop.create_connection(lambda: _ServerSide(self, client), sock=connection)
        except OSError:  # grpcio is shutting down
            client.abort()
        finally:
            if self._server is None:
                connection.close()

    def handle_server_connection(self, server: Transport) -> None:
        """Start to send the client's data to grpcio."""
        self._server = server
        if self._client is None:  # it has disconnected meanwhile
            return server.abort()
        server.write(b''.join(self._early))
        self._early.clear()
        self._control_reading()

    def data_received(self, data: bytes) -> None:
        """Send data of the client to grpcio."""
        if self._server is None:
            self._early.append(data)
        elif not self._server.is_closing():
            self._server.write(data)
        if not self.is_authorised:
            self._received += len(data)
            self._control_reading()

    def set_server_busy(self, *, is_busy: bool) -> None:
        """Do not read from the client while grpcio does not read."""
        self._is_server_busy = is_busy
        self._control_reading()

    def _control_reading(self) -> None:
        # The token is in the headers of a call, which precede its data. So a client with a large
        # first request is paused only briefly, until its token has been checked.
        has_sent_too_much = not self.is_authorised and self._received > UNAUTHORISED_BYTES
        if has_sent_too_much and self._deadline is None:
            self._deadline = get_running_loop().call_later(AUTHORISATION_TIMEOUT, self.abort)
        elif not has_sent_too_much and self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
        if self._client is None or self._client.is_closing():
            return
        if has_sent_too_much or self._is_server_busy:
            self._client.pause_reading()
        else:
            self._client.resume_reading()

    def pause_writing(self) -> None:
        """Do not read from grpcio while the client does not read."""
        if self._server is not None and not self._server.is_closing():
            self._server.pause_reading()

    def resume_writing(self) -> None:
        """Read from grpcio again."""
        if self._server is not None and not self._server.is_closing():
            self._server.resume_reading()

    def connection_lost(self, _: Exception | None) -> None:
        """Close the connection to grpcio, which then cancels the calls."""
        self._client = None
        self._listener.relays.discard(self)
        self.forget_peer()
        for pending in (self._connecting, self._deadline):
            if pending is not None:
                pending.cancel()
        if self._server is not None:
            self._server.abort()

    def forget_peer(self) -> None:
        """Accept no more calls from the local port of this relay: another process may get it."""
        if self._listener.by_peer.get(self._peer) is self:
            del self._listener.by_peer[self._peer]


class _ServerSide(Protocol):
    """The connection of a relay to grpcio."""

    def __init__(self, relay: Relay, client: Transport) -> None:
        self._relay = relay
        self._client = client

    def connection_made(self, transport: BaseTransport) -> None:
        _tune(transport)
        self._relay.handle_server_connection(cast('Transport', transport))

    def data_received(self, data: bytes) -> None:
        self._relay.handle_server_data(data)

    def pause_writing(self) -> None:
        self._relay.set_server_busy(is_busy=True)

    def resume_writing(self) -> None:
        self._relay.set_server_busy(is_busy=False)

    def connection_lost(self, _: Exception | None) -> None:
        self._relay.forget_peer()
        if not self._client.is_closing():
            self._client.close()  # after the last responses were sent


def _tune(transport: BaseTransport) -> None:
    """Make a connection fast for small messages."""
    # Otherwise Nagle's algorithm delays a frame until the previous one is acknowledged: 40 ms.
    with suppress(OSError):  # the connection is closed
        transport.get_extra_info('socket').setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    limit_reads(transport)


class GrpcListener(Port):
    """The listener for gRPC. See `Port` for the arguments, and for the limits.

    `GrpcServer` passes a function that creates a `Relay` to `open`. `Port` calls it for each new
    connection, and keeps the socket in `_unauthorised`. `authorise` moves it to `_clients`.

    inner_port: where grpcio listens. Set it before `open`.
    relays: all open connections.
    by_peer: the relays, by the address that grpcio reports for a call: 'ipv4:127.0.0.1:PORT'.
    """

    def __init__(self, host: str, port: int, context: AnyContext) -> None:
        super().__init__(host, port, context)
        self.inner_port = 0
        self.relays: set[Relay] = set()
        self.by_peer: dict[str, Relay] = {}
        descriptors = count_descriptors()
        self._clients = LimitedConnections(int(descriptors * CLIENT_SHARE))
        self._unauthorised = LimitedConnections(
            min(int(descriptors * UNAUTHORISED_SHARE), UNAUTHORISED_LIMIT)
        )

    def authorise(self, relay: Relay) -> None:
        """Authorise a new relay. Raises `EtcdError` if too many others are authorised."""
        if self._clients.is_full():
            reason = self._log_rejection()  # returns the text that it has logged
            raise EtcdError(UNAVAILABLE, f'etcdserver: {reason}')
        client_socket = self._unauthorised.pop(relay, None)
        if client_socket is not None:  # None if `Port` has closed the connection meanwhile
            self._clients[relay] = client_socket
        relay.authorise()

    async def close(self) -> None:
        """Stop listening, and close all connections."""
        await super().close()
        for relay in [*self.relays]:
            relay.abort()
        while self.relays:  # noqa: ASYNC110 - each leaves in the next loop iteration
            await sleep(0)
