"""The gRPC server of a node: checks each call, and passes it to a function of `EtcdApi`.

grpcio listens on an inner port of the loopback interface. Clients connect to `GrpcListener`, which
relays each connection to it. A connection is authorised after its first call with a valid token.

Every method is registered as one with a stream of requests, which is the same on the wire. grpcio
then calls the handler as soon as the headers have arrived, so the token is checked before a request
is read.
"""

import ssl
from asyncio import Task, create_task, current_task, sleep, wait
from asyncio import timeout as time_limit
from collections.abc import Mapping
from contextlib import AsyncExitStack, ExitStack, suppress
from functools import partial
from logging import LogRecord
from typing import Any, NoReturn

import grpc
from grpc import aio

from consensual import raft
from consensual._host.logs import filtering
from consensual._host.resources import count_descriptors
from consensual._net.limits import CLOSE_DELAY
from consensual.etcd import EtcdApi
from consensual.etcd.api import LOGIN, LOGIN_LIMIT
from consensual.etcd.errors import (
    PERMISSION_DENIED,
    UNAVAILABLE,
    UNIMPLEMENTED,
    EtcdError,
    error_of,
)
from consensual.etcd.grpc.calls import METHODS, Call, Context
from consensual.etcd.grpc.relay import LOOPBACK, GrpcListener, Relay
from consensual.etcd.grpc.services import Health, Members, renew_leases
from consensual.etcd.streams import MESSAGE_LIMIT, Stream
from consensual.machines.parameters import REQUEST_LIMIT
from consensual.raft.errors import ConsensualError, Overloaded
from consensual.tls import TLS, AnyContext, Reloading

PATHS: Mapping[str, str] = {
    '/etcdserverpb.KV/Range': '/kv/range',
    '/etcdserverpb.KV/Put': '/kv/put',
    '/etcdserverpb.KV/DeleteRange': '/kv/deleterange',
    '/etcdserverpb.KV/Txn': '/kv/txn',
    '/etcdserverpb.KV/Compact': '/kv/compaction',
    '/etcdserverpb.Watch/Watch': '/watch',
    '/etcdserverpb.Lease/LeaseGrant': '/lease/grant',
    '/etcdserverpb.Lease/LeaseRevoke': '/lease/revoke',
    '/etcdserverpb.Lease/LeaseKeepAlive': '/lease/keepalive',
    '/etcdserverpb.Lease/LeaseTimeToLive': '/lease/timetolive',
    '/etcdserverpb.Lease/LeaseLeases': '/lease/leases',
    '/etcdserverpb.Cluster/MemberList': '/cluster/member/list',
    '/etcdserverpb.Maintenance/Alarm': '/maintenance/alarm',
    '/etcdserverpb.Maintenance/Status': '/maintenance/status',
    '/etcdserverpb.Maintenance/Snapshot': '/maintenance/snapshot',
    '/etcdserverpb.Auth/Authenticate': '/auth/authenticate',
    '/v3lockpb.Lock/Lock': '/lock/lock',
    '/v3lockpb.Lock/Unlock': '/lock/unlock',
    '/v3electionpb.Election/Campaign': '/election/campaign',
    '/v3electionpb.Election/Proclaim': '/election/proclaim',
    '/v3electionpb.Election/Leader': '/election/leader',
    '/v3electionpb.Election/Observe': '/election/observe',
    '/v3electionpb.Election/Resign': '/election/resign',
    '/grpc.health.v1.Health/Check': '/health/check',
    '/grpc.health.v1.Health/Watch': '/health/watch',
}
"""For each method, the path of the same request in JSON. Only gRPC has the health checks."""

PUBLIC = frozenset({LOGIN, '/health/check', '/health/watch'})
"""Requests that need no token."""

CALL_LIMIT = 20_000
"""Largest number of open calls on all authorised connections."""

UNAUTHORISED_CALL_LIMIT = 8
"""Largest number of open calls on one connection that is not authorised."""

STREAM_LIMIT = 1000
"""Largest number of open calls on one connection. The client queues further calls."""

OPTIONS = (
    ('grpc.so_reuseport', 0),  # otherwise another process could listen on the same port
    # As in etcd: a request that is a little too large gets etcd's error, not that of gRPC.
    ('grpc.max_receive_message_length', REQUEST_LIMIT + (1 << 19)),
    ('grpc.compression_enabled_algorithms_bitset', 1),  # none, so that the size is known
    ('grpc.max_concurrent_streams', STREAM_LIMIT),
    # Otherwise grpcio lets each call send megabytes before the node has started to read it.
    ('grpc.http2.bdp_probe', 0),
    # Otherwise grpcio cancels calls if more than 1000 arrive before the event loop takes them.
    ('grpc.server.max_pending_requests', CALL_LIMIT),
    ('grpc.server.max_pending_requests_hard_limit', CALL_LIMIT),
    # Clients of etcd send pings every few seconds. grpcio would disconnect them for that.
    ('grpc.http2.max_ping_strikes', 0),
    ('grpc.keepalive_permit_without_calls', 1),
    ('grpc.enable_channelz', 0),
)

_CODES = {code.value[0]: code for code in grpc.StatusCode}


def _for_http_2(context: ssl.SSLContext) -> ssl.SSLContext:
    context.set_alpn_protocols(['h2'])  # clients of gRPC require it
    return context


class GrpcServer(grpc.GenericRpcHandler):
    """Serves etcd's gRPC API for one node.

    api: handles the requests, and checks tokens and limits. The JSON API uses the same object.
    host, port: the address to listen on. An empty host means all addresses of this machine.
    ssl: the `SSLContext` for TLS. Its ALPN protocols are set, so do not share it between listeners.
    outgoing_ssl: the `SSLContext` for connections to other nodes. Each of the two can be a `TLS`
        instead, whose files are loaded again when they change.

    The caller must check that tokens or mutual TLS protect a network address.
    """

    def __init__(
        self,
        node: 'raft.Node',
        api: EtcdApi,
        host: str,
        port: int,
        *,
        ssl: ssl.SSLContext | TLS | None = None,
        outgoing_ssl: ssl.SSLContext | TLS | None = None,
    ) -> None:
        incoming: AnyContext
        if isinstance(ssl, TLS):
            incoming = Reloading(ssl, lambda: _for_http_2(ssl.server_context()))
        else:
            incoming = ssl and _for_http_2(ssl)
        outgoing = (
            Reloading(outgoing_ssl, outgoing_ssl.client_context)
            if isinstance(outgoing_ssl, TLS)
            else outgoing_ssl
        )
        self._api = api
        self._port_number = port
        self._listener = GrpcListener(host, port, incoming)
        self._members = Members(node, api, outgoing)
        self._health = Health(node, api.open_requests)
        self._calls = {
            **api.calls,
            '/cluster/member/list': self._members.list,
            '/health/check': self._health.check,
        }
        self._streams: Mapping[str, Stream] = {
            **api.streams,
            '/lease/keepalive': partial(renew_leases, api),
            '/health/watch': self._health.watch,
        }
        self._handlers = {name: self._make_handler(name) for name in METHODS}
        self._tasks: set[Task[Any]] = set()  # of all open calls
        self._started = 0  # calls since the start
        self._call_count = 0  # on authorised connections
        self._server: aio.Server | None = None
        self._observing: Task[None] | None = None
        self._log_filters = ExitStack()

    async def start(self) -> None:
        """Start listening. The node must be running. Raises `OSError`, as `Port.open` does."""
        self._log_filters.enter_context(filtering('grpc._cython.cygrpc', _is_worth_logging))
        # Other processes of this machine must not use up the file descriptors at the inner port.
        # They get an eighth at most.
        limit = 'grpc.max_allowed_incoming_connections', count_descriptors() // 8
        self._server = aio.server(handlers=[self], options=(*OPTIONS, limit))
        try:
            try:
                self._listener.inner_port = self._server.add_insecure_port(f'{LOOPBACK}:0')
            except RuntimeError as error:
                raise OSError(f'grpcio cannot listen on {LOOPBACK}: {error}') from error
            await self._server.start()
            await self._listener.open(partial(Relay, self._listener))
        except BaseException:
            await self.stop()
            raise
        self._api.grpc_port = self._port_number
        self._observing = create_task(self._health.observe())

    async def drain(self, timeout: float) -> None:
        """End the streams, tell clients to use other members, and finish the calls in progress.

        timeout: seconds to wait for these calls.
        """
        await self._listener.stop_listening()
        for relay in self._listener.relays:
            relay.send_away()
        with suppress(TimeoutError):
            async with time_limit(timeout):
                await self._api.drain(timeout)
                # grpcio may have calls that it has not passed on yet, and others may be on their
                # way. So wait until there has been no call for a while.
                started = None
                while self._listener.relays and (self._tasks or started != self._started):
                    started = self._started
                    await sleep(CLOSE_DELAY)

    async def stop(self) -> None:
        """Close all connections. Does nothing if already stopped."""
        server, self._server = self._server, None
        if self._observing is not None:
            self._observing.cancel()
            await wait([self._observing])
        await self._members.close()
        await self._listener.close()
        if server is not None:
            await server.stop(None)
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await wait(self._tasks)
        self._log_filters.close()

    # calls

    def service(self, details: grpc.HandlerCallDetails) -> 'grpc.RpcMethodHandler[Any, Any]':
        """Return the handler for a call. grpcio calls this."""
        handler = self._handlers.get(details.method)
        return handler or grpc.stream_stream_rpc_method_handler(partial(_reject, details.method))

    def _make_handler(self, name: str) -> 'grpc.RpcMethodHandler[Any, Any]':
        if METHODS[name].has_many_responses:
            return grpc.stream_stream_rpc_method_handler(partial(self._handle_stream, name))
        return grpc.stream_unary_rpc_method_handler(partial(self._handle_call, name))

    async def _handle_call(self, name: str, _: object, context: Context) -> bytes:
        try:
            call = self._start_call(name, context)[0]
            return await call.encode(await self._calls[PATHS[name]](await call.read()))
        except (EtcdError, ConsensualError) as error:
            failure = error if isinstance(error, EtcdError) else error_of(error)
            code, text = failure.code, str(failure)
        await _fail(context, code, text)

    async def _handle_stream(self, name: str, _: object, context: Context) -> None:
        path = PATHS[name]
        try:
            call, requires_leader = self._start_call(name, context)
            async with AsyncExitStack() as stack:
                if requires_leader:
                    await stack.enter_async_context(self._health.with_leader.until_closed())
                await self._streams[path](call.read_all(), call.send)
        except OSError:  # the client has left, or was disconnected because it does not read
            code, text = UNAVAILABLE, 'etcdserver: the client does not read'
        except EtcdError as error:
            code, text = error.code, str(error)
        except ConsensualError as error:
            # Not `error_of`: etcd's client continues a watch at another member only if the code is
            # `UNAVAILABLE`, and the text is not etcd's own text for a missing leader.
            code, text = UNAVAILABLE, f'etcdserver: {error}'
        else:
            return
        await _fail(context, code, text)

    def _start_call(self, name: str, context: Context) -> tuple[Call, bool]:
        """Check and count a call. Return it, and whether its client requires a leader.

        Raises `EtcdError` and `Overloaded`.
        """
        path, method = PATHS[name], METHODS[name]
        relay = self._listener.by_peer.get(context.peer())
        if relay is None:
            raise EtcdError(UNAVAILABLE, f'etcdserver: connect to port {self._port_number} instead')
        metadata: dict[str, Any] = dict(context.invocation_metadata() or ())
        if 'origin' in metadata:
            raise EtcdError(PERMISSION_DENIED, 'etcdserver: requests of web pages are not allowed')
        is_public = path in PUBLIC
        if not is_public:
            self._api.check_token(metadata.get('token') or metadata.get('authorization'), path)
            if not relay.is_authorised:
                self._listener.authorise(relay)
        requires_leader = metadata.get('hasleader') == 'true'
        if requires_leader:
            self._health.with_leader.check()
        if is_authorised := relay.is_authorised:
            is_full = self._call_count >= CALL_LIMIT
        else:
            is_full = relay.calls >= UNAUTHORISED_CALL_LIMIT
        if is_full:
            raise Overloaded('too many calls are open on this node: use another one')
        limit = MESSAGE_LIMIT if method.has_many_responses else REQUEST_LIMIT
        call = Call(self._api, method, context, relay, LOGIN_LIMIT if is_public else limit)

        task = current_task()  # grpcio's, which ends when the last response was sent
        assert task is not None  # noqa: S101 - a handler runs in a task

        def end(_: object) -> None:
            self._tasks.remove(task)
            self._call_count -= is_authorised
            relay.end_call()
            call.release()

        self._tasks.add(task)
        self._started += 1
        self._call_count += is_authorised
        relay.calls += 1
        task.add_done_callback(end)
        return call, requires_leader


def _is_worth_logging(record: LogRecord) -> bool:
    """Return False for the traceback that grpcio logs if a client disconnects during a response."""
    error = record.exc_info[1] if record.exc_info else None
    return type(error).__name__ != 'ExecuteBatchError'


async def _reject(name: str, _: object, context: Context) -> None:
    await _fail(context, UNIMPLEMENTED, f'etcdserver: {name[:200]} is not supported')


async def _fail(context: Context, code: int, text: str) -> NoReturn:
    """End a call with an error."""
    await context.abort(_CODES[code], text)
