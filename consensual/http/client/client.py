"""The client: commands and queries of applications that do not run a node.

Commands are numbered in a session, so that the cluster applies a command once even if the client
sends it again (thesis §6.3). See `leader_tracker` for how the client finds the leader, and
`protocol` for what it sends.
"""

import ssl
from asyncio import CancelledError, Future, Task, get_running_loop, wait
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Iterator,
)
from functools import partial
from math import inf
from operator import attrgetter
from random import Random
from typing import Any, Literal, ParamSpec, Self, TypeVar, overload
from uuid import uuid4

import msgspec
from msgspec import Struct, field
from yarl import URL

from consensual._handles.backend import Consistency, protocol_version_of
from consensual._handles.handle import Handle
from consensual._host.owning_loop import OwningLoop
from consensual._host.scheduling import OpenCalls
from consensual._net.limits import TIMEOUT_LIMIT, check_token
from consensual.http.client.connection import SILENCE_LIMIT, ClientConnection
from consensual.http.client.errors import ClientClosed
from consensual.http.client.leader_tracker import LeaderTracker
from consensual.http.client.protocol import (
    CALL_LIMIT,
    LARGE_TEXT,
    MESSAGE_LENGTH,
    NAME_LIMIT,
    SIZE_LIMIT,
    Execute,
    ExecuteRound,
    Failure,
    OpenSession,
    Outcomes,
    Query,
    Request,
    Response,
    Result,
    Status,
    Unwatch,
    Watch,
    error_of,
)
from consensual.http.client.unknown_fields import UnknownFields
from consensual.machines import KeyChange, watch
from consensual.raft import NodeStatus
from consensual.raft import parameters as codec
from consensual.raft.built_in import URGENT_COMMANDS
from consensual.raft.calls.bulk import Round, SendRound
from consensual.raft.calls.lease_holder import LeaseHolder
from consensual.raft.calls.retries import is_temporary
from consensual.raft.calls.send_queue import SendQueue
from consensual.raft.calls.waiting import CONDITIONAL, Conditions, QueryResults, digest
from consensual.raft.errors import (
    ConsensualError,
    InvalidAddress,
    InvalidParameters,
    LeaseLost,
    NodeStopped,
    NoLeader,
    NotInUse,
    NotMember,
    OutcomeUnknown,
    Overloaded,
    ProcessorFailed,
    SessionLost,
    TooManyWaiting,
)
from consensual.raft.handlers import Outcome
from consensual.raft.validation import check_timeout, hide_credentials

WINDOW, WINDOW_SIZE = CALL_LIMIT // 2, SIZE_LIMIT // 2
"""Limits for the calls in flight on a connection: their number, and their total size in characters.
Further calls are queued. Both limits are half of what a node allows, because the node also counts
calls that the client has cancelled."""

RESERVE = 1.5
"""Urgent calls may fill both limits up to this factor."""

URGENT_NAMES = tuple(name for names in URGENT_COMMANDS.values() for name in names)
"""Commands with these endings overtake others in the client. The node decides for itself."""

NODE_TIMEOUT_SHARE, MIN_MARGIN = 0.95, 0.1
"""A node's timeout is at most this share of the call's remaining time, so that its error arrives in
time. The margin is at least `MIN_MARGIN` seconds, or a quarter of the remaining time if that is
less. Examples: 5 s become 4.75 s, 1 s becomes 0.9 s, and 0.2 s become 0.15 s."""

Kind = Literal['open session', 'command', 'linearizable query', 'local query', 'status', 'watch']

WATCH_LIMIT = WINDOW // 2
"""Maximum number of watches of a client. The rest of `WINDOW` remains for other calls."""


class Session(Struct, eq=False):
    """A session that the client has opened.

    cluster: the id of the cluster that knows the session.
    number: the id of the session.
    next_sequence: the sequence number of the next command.
    unfinished: the sequence numbers of the commands that have no outcome yet.
    """

    cluster: str
    number: int
    next_sequence: int = 0
    unfinished: set[int] = field(default_factory=set)
    _lowest: int = 0

    @property
    def lowest(self) -> int:
        """The lowest unfinished sequence number. The cluster discards the outcomes below it."""
        while self._lowest < self.next_sequence and self._lowest not in self.unfinished:
            self._lowest += 1
        return self._lowest


class PendingCall(Struct, eq=False):
    """One call of the client, across all attempts to send it, until its future is done.

    text: the parameters, as JSON text.
    size: the number of characters of the name and the text.
    timeout, deadline: the seconds that the call may take, and the `loop.time()` when they end.
    number: matches a response to the call. Each attempt gets a new number; 0 before the first.
    session, sequence: identify a command in the cluster, and stay the same in all attempts. Other
        calls have no session.
    cluster: the id of the cluster to which the call was sent last.
    may_have_been_applied: the call was sent, but its response was lost or did not tell the outcome.
    error: why the last attempt was rejected.
    seen, is_condition, place: those of a watch; see `protocol.Watch`, where `place` is `session`.
    round: the commands of a bulk call. `sequence` is then that of the first one, and an attempt has
        all that have no outcome yet.
    parts: the parts of the response to this attempt of a round that have arrived.
    is_urgent: see `CommandHandler`.
    refusals: how many attempts have ended with `Overloaded`.
    """

    kind: Kind
    name: str
    text: str
    size: int
    timeout: float
    deadline: float
    future: Future[Any]
    number: int = 0
    session: Session | None = None
    sequence: int = 0
    cluster: str = ''
    may_have_been_applied: bool = False
    error: ConsensualError | None = None
    seen: str = ''
    is_condition: bool = False
    place: int = 0
    round: Round | None = None
    parts: tuple[Outcomes, ...] = ()
    is_urgent: bool = False
    refusals: int = 0

    @property
    def remaining_time(self) -> float:
        """Seconds until the call times out."""
        return self.deadline - self.future.get_loop().time()


class CallsInFlight:
    """Calls that were sent on the connection and have no response yet, by number."""

    def __init__(self) -> None:
        self._calls: dict[int, PendingCall] = {}
        self._size = 0

    def __iter__(self) -> Iterator[PendingCall]:
        return iter(self._calls.values())

    def __contains__(self, call: PendingCall) -> bool:
        return call.number in self._calls

    def has_room(self) -> bool:
        """Return whether `WINDOW` and `WINDOW_SIZE` allow another call."""
        return len(self._calls) < WINDOW and self._size < WINDOW_SIZE

    def has_room_for(self, calls: Collection[PendingCall]) -> bool:
        """Return whether they allow all these calls."""
        size = self._size + sum(map(attrgetter('size'), calls))
        return len(self._calls) + len(calls) <= WINDOW and size <= WINDOW_SIZE

    def has_reserve(self) -> bool:
        """Return whether they allow another urgent call."""
        return len(self._calls) < RESERVE * WINDOW and self._size < RESERVE * WINDOW_SIZE

    def add(self, call: PendingCall) -> None:
        """Add a call that was given its number."""
        self._calls[call.number] = call
        self._size += call.size

    def pop(self, number: int) -> PendingCall | None:
        """Remove and return the call with that number, or None."""
        call = self._calls.pop(number, None)
        if call is not None:
            self._size -= call.size
        return call


def request_of(call: PendingCall, now: float) -> Request:
    """Return the request for a call, with a shorter timeout; see `NODE_TIMEOUT_SHARE`."""
    remaining = call.deadline - now
    if remaining > 2:  # seconds; above this, the share leaves more than `MIN_MARGIN`
        timeout = min(remaining * NODE_TIMEOUT_SHARE, TIMEOUT_LIMIT)
    else:
        timeout = max(remaining - min(MIN_MARGIN, remaining / 4), 0.001)
    if call.session is not None:
        session, sequence, lowest = call.session.number, call.sequence, call.session.lowest
        if (round_ := call.round) is not None:
            start = len(round_.outcomes)
            actions, texts = round_.actions[start:], round_.texts[start:]
            return ExecuteRound(
                call.number, session, sequence + start, lowest, actions, texts, timeout
            )
        return Execute(call.number, session, sequence, lowest, call.name, call.text, timeout)
    if call.kind == 'open session':
        return OpenSession(call.number, timeout)
    if call.kind == 'status':
        return Status(call.number)
    if call.kind == 'watch':
        timeout = min(call.timeout * NODE_TIMEOUT_SHARE, TIMEOUT_LIMIT) if call.seen else timeout
        return Watch(
            call.number, call.name, call.text, call.seen, call.is_condition, timeout, call.place
        )
    return Query(call.number, call.name, call.text, call.kind == 'linearizable query', timeout)


def outcome_unknown(call: PendingCall, reason: str) -> OutcomeUnknown:
    """Return the error for a command that may have been applied."""
    return OutcomeUnknown(
        f'{call.name!r} may or may not be applied: {reason}; repeat it only if applying it twice '
        'does no harm'
    )


S = TypeVar('S')
P = ParamSpec('P')

RETRY_DELAY = 0.05
"""Average seconds until a call is sent again after an error that may be temporary."""

MAX_DOUBLINGS = 4
"""That delay doubles with each `Overloaded`, at most so many times."""

RETRY_SIZE = 1 << 16
"""After `Overloaded`, a call with more characters waits longer in proportion. A node reads each
attempt whole, so frequent large ones would leave it no time for the calls that it has admitted."""

SHORTEST_READ = 0.5
"""Seconds in which an interrupted watch may reach another node, even if its timeout is used up."""

TRUST_TIME = 0.25
"""Seconds between two checks of a condition whose commands are all applied; see `Conditions`."""

SHORTEST_ATTEMPT = 1.0
"""Seconds for a conditional command that is sent just before its timeout; see `Conditions`."""


class _Interrupted(ConsensualError):
    """A watch has lost its connection, or its node has lost the leader.

    elapsed: the seconds for which its result may have been out of date already.
    """

    def __init__(self, elapsed: float = 0.0) -> None:
        super().__init__()
        self.elapsed = elapsed


class Client(Handle):
    """Sends commands and queries to a cluster. Finds the leader, and reconnects when it changes.

    seeds: URLs of some nodes of the cluster. One that is reachable is enough.
    token: the client token, if the nodes require one.
    ssl: the `SSLContext` for `https` URLs. It says which certificates to trust, and holds the
        certificate of the client if the nodes require one.
    timeout: seconds after which a call fails, unless the call sets its own timeout.
    random: the source of random delays between retries, for reproducible tests.

    Use it as `async with Client(seeds) as client:`, on one event loop. Calls may run concurrently.
    If a connection is lost, commands without a response are sent again; the cluster recognises
    duplicates and applies each command once.

    Raises `InvalidParameters` and `InvalidAddress`.
    """

    _SCHEMES: tuple[str, ...] = 'http', 'https'

    def __init__(
        self,
        seeds: Collection[URL | str],
        *,
        token: str | None = None,
        ssl: ssl.SSLContext | None = None,
        timeout: float = 5.0,
        random: Random | None = None,
    ) -> None:
        if isinstance(seeds, (str, URL)) or not seeds:
            raise InvalidParameters('invalid seeds: pass a list with the URL of at least one node')
        self._seeds = [_parse_seed(seed, self._SCHEMES) for seed in seeds]
        if token is not None:
            check_token(token, 'client')
        self._headers = {} if token is None else {'Authorization': f'Bearer {token}'}
        self._ssl = ssl
        self._timeout = check_timeout(timeout)
        self._random = Random() if random is None else random  # noqa: S311 - no secret
        self._leader_tracker = LeaderTracker(
            self._seeds, self._connect, self._handle_connection_change, self._random
        )
        self._owning_loop: OwningLoop | None = None
        self._tracking_task: Task[None] | None = None
        self._last_number = 0  # of the latest request; see `PendingCall.number`
        self._session: Session | None = None
        self._opening_call: PendingCall | None = None  # the request for a session, if any
        self._calls: OpenCalls[PendingCall] | None = None  # None unless the client is open
        # A call in `_calls` is also in `_waiting` until it is sent, and then in `_sent` until it is
        # done. It is in neither while it waits for a session, or for its next attempt.
        self._waiting: SendQueue[PendingCall] = SendQueue(attrgetter('remaining_time'))
        self._sent = CallsInFlight()
        self._is_flush_due = False
        self._watch_count = 0
        self._conditions = Conditions(
            self._next_result, self._timeout, is_temporary, self._find_overtime, TRUST_TIME
        )
        backend = _ClientBackend(
            self,
            self._timeout,
            self._conditions,
            self._leader_tracker,
            self._send_round,
            self._make_name,
        )
        super().__init__(backend)
        self._unknown_fields = UnknownFields(self._method_caller.methods)

    def _make_name(self) -> str:
        """Return a name for leases or a lock's owner. Not from `random`, whose seed may repeat."""
        return uuid4().hex

    def _find_overtime(self) -> float:
        """See `Conditions`. An attempt is pointless while no node can be reached."""
        connection = self._leader_tracker.connection
        if connection is None:
            return 0.0 if self._leader_tracker.has_searched_all_nodes(0) else SHORTEST_ATTEMPT
        return 0.0 if connection.is_silent else SHORTEST_ATTEMPT

    def __repr__(self) -> str:
        seeds = hide_credentials(str([str(seed) for seed in self._seeds]))
        return f'Client({seeds}, at {hide_credentials(str(self.url or "no node"))!r})'

    @property
    def url(self) -> URL | None:
        """The URL of the node that the client is connected to, or None."""
        connection = self._leader_tracker.connection
        return connection.url if connection is not None else None

    async def __aenter__(self) -> Self:
        if self._owning_loop is not None:
            raise ClientClosed('a client can be opened only once: create a new one')
        self._owning_loop = OwningLoop()
        self._calls = OpenCalls(self._owning_loop.loop, self._expire)
        self._start_tracking()
        return self

    def _start_tracking(self) -> None:
        self._tracking_task = get_running_loop().create_task(self._leader_tracker.run())
        self._tracking_task.add_done_callback(lambda _: self._resume_tracking())

    def _resume_tracking(self) -> None:
        """Connect again for calls in cleanup code, after `asyncio.run` has cancelled all tasks."""
        if self._tracking_task is None or not self._tracking_task.cancelled():
            return
        # The request for a session has no caller whose cancellation would end it.
        calls = (call for call in self._calls or () if call is not self._opening_call)
        if any(not call.future.done() for call in calls):
            self._start_tracking()

    async def __aexit__(self, *_: object) -> None:
        if self._owning_loop is not None and self._owning_loop.is_forked:
            return  # the tasks run in the parent of this process
        try:
            await self._method_caller.backend.leases.end_spares()
        finally:
            await self._end_calls()

    async def _end_calls(self) -> None:
        if self._calls is None or self._tracking_task is None:
            return
        calls, self._calls = self._calls, None
        calls.end()
        for call in calls:
            self._fail(call, ClientClosed('the client was closed during the call'))
        if self._session is not None and self._session.cluster == self._leader_tracker.cluster:
            self._leader_tracker.ended_session = self._session.number
        self._tracking_task.cancel()
        await wait([self._tracking_task])

    # calls

    async def execute(
        self, action: str, parameters: Any = None, *, timeout: float | None = None
    ) -> Any:
        """Apply a command once on every node, and return its result.

        action: the command name, which selects the handler that applies the command on each node.
        parameters: any value that JSON can represent, up to 1 MiB.
        timeout: seconds after which the call fails. Until then it is retried when a connection is
            lost or the leader changes. Default: the timeout of the client.

        Raises the errors of `Node.execute`, and `ClientClosed`. `NoLeader` means that the command
        was not applied. `OutcomeUnknown` means that it may be applied now, later or never: repeat
        it only if applying it twice does no harm.
        """
        if not isinstance(action, str):
            raise InvalidParameters(f'invalid action {action!r}: pass the name of a command')
        return await self._call('command', action, parameters, timeout)

    async def query(
        self,
        name: str,
        parameters: Any = None,
        *,
        consistency: Consistency = 'linearizable',
        timeout: float | None = None,
    ) -> Any:
        """Return the result of a read-only query of the state machine.

        name: the name of the query.
        parameters: any value that JSON can represent.
        consistency: with 'linearizable', the result reflects every command that was completed
            before the call. With 'local', the connected node reads from its own state, which may
            be old.
        timeout: seconds after which the call fails. Default: the timeout of the client.

        Raises the errors of `Node.query`, `ProcessorFailed` if the query function raised, and
        `ClientClosed`.
        """
        if not isinstance(name, str) or consistency not in ('linearizable', 'local'):
            raise InvalidParameters(
                f'invalid query {name!r} with consistency {consistency!r}: pass a name, and '
                "'linearizable' or 'local'"
            )
        kind: Kind = 'linearizable query' if consistency == 'linearizable' else 'local query'
        return await self._call(kind, name, parameters, timeout)

    @overload
    def watch(
        self, prefix: str = '', *, since: KeyChange | int | None = None
    ) -> AsyncGenerator[KeyChange, None]: ...

    @overload
    def watch(
        self, query: Callable[P, Coroutine[Any, Any, S]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncIterator[S]: ...

    def watch(self, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:  # type: ignore[misc]
        """Watch a query of the replicated object, or keys of a `KeyValueStore`.

        `watch(client.object(Flags).get, 'colour')` yields the present result of a query, and then
        each one that differs; see `Cluster.watch`.

        `watch(prefix='', *, since=None)` yields the changes of the keys that begin with `prefix`:
        from now on, or after the change or revision `since`; see `machines.watch`. It goes on when
        the leader changes, and waits while no node can be reached. It raises `HistoryCompacted` if
        some of the changes are not available any more, and `ClientClosed`.
        """
        if args and callable(args[0]):
            return super().watch(*args, **kwargs)
        return watch(self.query, *args, **kwargs)

    def watch_query(
        self, name: str, parameters: Any = None, *, timeout: float | None = None
    ) -> QueryResults:
        """Yield the present result of a query, and then each one that differs from the last.

        timeout: seconds for which the client may reach no node that has a leader. Then the
            iteration raises a `ClusterError`. Default: the timeout of the client.

        See `Node.watch_query`, also for the errors. A client can have 1,024 watches.
        """
        seconds = self._timeout if timeout is None else check_timeout(timeout)
        return QueryResults(self._next_result, name, codec.encode(name, parameters), seconds)

    async def execute_when(
        self, action: str, parameters: Any = None, *, timeout: float | None = None
    ) -> Any:
        """Wait until the condition of a command holds, apply the command, and return its result.

        See `Node.execute_when`, also for the parameters and the errors. An attempt ends with
        `timeout`, but has at least 1 s; it raises `OutcomeUnknown` if it gets no response.
        """
        text = codec.encode(action, parameters)
        send = partial(self.execute, action + CONDITIONAL, msgspec.Raw(text.encode()))
        return await self._conditions.execute(action, text, send, timeout)

    async def status(self, *, timeout: float | None = None) -> NodeStatus:
        """Return the status of the connected node: the leader, if the client can reach it.

        timeout: seconds after which the call fails. Default: the timeout of the client.
        """
        result = await self._call('status', 'status', None, timeout)
        return msgspec.convert(result, NodeStatus, dec_hook=_decode_url)

    async def _call(self, kind: Kind, name: str, parameters: Any, timeout: float | None) -> Any:
        if len(name) > NAME_LIMIT or not name.isascii():
            _check_name(name)
        text = codec.encode(name, parameters)
        seconds = self._timeout if timeout is None else check_timeout(timeout)
        call = self._start_call(kind, name, text, seconds)
        try:
            return await call.future
        except CancelledError:
            self._forget(call)
            raise

    async def _send_round(self, round_: Round, timeout: float) -> None:
        call = self._start_call('command', round_.actions[0], '', timeout, round_=round_)
        try:
            await call.future
        except CancelledError:
            self._forget(call)
            raise

    async def _next_result(
        self, name: str, text: str, seen: str, timeout: float, *, is_condition: bool
    ) -> str:
        """Wait for another result; see `NextResult`.

        A watch that waits has no deadline, and is not retried. After a problem, the present result
        is read instead, as any query is: with retries, for the rest of the timeout.
        """
        _check_name(name)
        if self._watch_count >= WATCH_LIMIT:
            raise TooManyWaiting(
                f'this client has {WATCH_LIMIT} watches, which is the limit: share one watch '
                'between tasks, or use more clients'
            )
        self._watch_count += 1
        try:
            while True:
                remaining = timeout
                if seen:
                    try:
                        return await self._watch(name, text, seen, timeout, is_condition)
                    except _Interrupted as interruption:
                        remaining = max(timeout - interruption.elapsed, min(timeout, SHORTEST_READ))
                result = await self._watch(name, text, '', remaining, is_condition)
                if digest(result) != seen:
                    return result
        finally:
            self._watch_count -= 1

    async def _watch(
        self, name: str, text: str, seen: str, timeout: float, is_condition: bool
    ) -> str:
        call = self._start_call('watch', name, text, timeout, seen=seen, is_condition=is_condition)
        try:
            result: str = await call.future
        except CancelledError:
            self._unwatch(call)
            self._forget(call)
            raise
        return result

    def _unwatch(self, call: PendingCall) -> None:
        if call in self._sent and (connection := self._leader_tracker.connection) is not None:
            connection.put(Unwatch(0, call.number), 0)
            connection.flush()

    def _start_call(
        self,
        kind: Kind,
        name: str,
        text: str,
        timeout: float,
        *,
        seen: str = '',
        is_condition: bool = False,
        round_: Round | None = None,
    ) -> PendingCall:
        """Return a new call, which is sent as soon as possible. Raises `ClientClosed`."""
        owner = self._owning_loop
        if owner is None or not owner.is_current or self._calls is None:
            raise ClientClosed(
                'the client is not open on this event loop: use it inside `async with Client(…)`'
            )
        deadline = owner.loop.time() + timeout
        size = len(name) + len(text) if round_ is None else round_.size + LARGE_TEXT  # sent alone
        call = PendingCall(kind, name, text, size, timeout, deadline, owner.loop.create_future())
        call.seen, call.is_condition, call.round = seen, is_condition, round_
        if kind == 'command':
            method = self._method_caller.methods.get(name)
            call.is_urgent = name.endswith(URGENT_NAMES) if method is None else method.is_urgent
        else:
            call.is_urgent = kind in ('open session', 'status')
        if is_condition and self._session is not None:
            call.place = self._session.number
        self._calls.add(call)
        self._submit(call)
        return call

    # sending

    def _submit(self, call: PendingCall) -> None:
        """Queue a call for `_flush`. If it needs a session first, `_end_opening` queues it."""
        if call.future.done():  # while it has waited for this attempt
            return None
        if call.kind == 'command' and call.session is None:
            if self._session is None:
                return self._open_session(call.timeout)
            session = call.session = self._session
            call.sequence = session.next_sequence
            session.next_sequence += 1 if call.round is None else len(call.round.actions)
            session.unfinished.add(call.sequence)
        self._waiting.add(call)
        if len(self._waiting) == MESSAGE_LENGTH:  # let the node start on this full batch
            return self._flush()
        return None if self._is_flush_due else self._flush_soon()

    def _open_session(self, timeout: float) -> None:
        """Request a session for the waiting commands, unless a request is in progress."""
        if self._opening_call is None:
            call = self._start_call('open session', 'opening a session', '', timeout)
            self._opening_call = call
            call.future.add_done_callback(partial(self._end_opening, call))

    def _end_opening(self, opening: PendingCall, future: 'Future[Any]') -> None:
        """Submit the commands that waited for a session.

        If the session could not be opened, the first command requests another one.
        """
        self._opening_call = None
        error = future.exception()
        if error is None:
            self._session = Session(opening.cluster, future.result())
        for call in list(self._calls or ()):
            if call.kind == 'command' and call.session is None:
                if isinstance(error, ConsensualError):
                    call.error = error
                self._submit(call)

    def _flush_soon(self) -> None:
        """Schedule one `_flush` for all calls of this loop iteration."""
        self._is_flush_due = True
        get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        """Send queued calls until `_sent` is full. Drop the calls that have ended."""
        self._is_flush_due = False
        self._resume_tracking()
        connection = self._leader_tracker.request() if self._waiting else None
        if connection is None or self._owning_loop is None:
            return
        now, lost = self._owning_loop.loop.time(), []
        calls = self._waiting.take_all(self._sent.has_room_for)
        for call in calls or self._waiting.take(self._sent.has_room, self._sent.has_reserve):
            if call.future.done():
                continue
            session = call.session
            if session is not None and session.cluster != connection.cluster:
                lost.append(call)
                continue
            if connection.version < 2 and (call.kind == 'watch' or call.round is not None):
                self._fail(call, _too_old(call, connection))
                continue
            if call.seen:  # once a watch is sent, the node may keep it for ever
                call.deadline = inf
            call.parts = ()
            call.cluster = connection.cluster
            self._last_number = call.number = self._last_number + 1
            self._sent.add(call)
            connection.put(self._unknown_fields.fit(request_of(call, now)), call.size)
        connection.flush()
        self._interrupt_silent_watches()
        for call in lost:
            error = SessionLost('the client is now connected to another cluster')
            self._handle_lost_session(call, error)

    # connections

    async def _connect(self, url: URL) -> ClientConnection:
        connection = ClientConnection(url, self._handle_response, self._handle_connection_update)
        await connection.open(self._ssl, self._headers)
        return connection

    def _handle_connection_update(self) -> None:
        self._leader_tracker.wake()
        self._interrupt_silent_watches()

    def _interrupt_silent_watches(self) -> None:
        """Give watches a deadline again if the node is silent: they may be missing a change."""
        connection = self._leader_tracker.connection
        if connection is not None and connection.is_silent:
            for call in [each for each in self._sent if each.seen]:
                self._unwatch(call)
                self._fail(call, _Interrupted(SILENCE_LIMIT))

    def _handle_connection_change(self) -> None:
        """Send all calls in flight again: their responses may be lost with the connection."""
        self._unknown_fields.clear()
        lost, self._sent = [*self._sent], CallsInFlight()
        for call in lost:
            if call.seen:
                self._fail(call, _Interrupted())
            else:
                call.may_have_been_applied = True  # a node may have received it
        self._waiting.put_back(call for call in lost if not call.future.done())
        self._flush()

    # results and errors

    def _handle_response(self, response: Response) -> None:
        call = self._sent.pop(response.number)
        if call is not None and not call.future.done():
            if type(response) is Result and call.round is None:
                self._succeed(call, response.result)
            elif type(response) is Failure:
                self._handle_error(call, error_of(response))
            else:
                self._handle_outcomes(call, response)
        if not self._is_flush_due and self._waiting:
            self._flush_soon()

    def _succeed(self, call: PendingCall, result: str) -> None:
        try:
            value = result if call.kind == 'watch' else codec.decode(result)
        except _NOT_JSON as error:
            return self._fail(call, _invalid_result(call.name, error))
        self._forget(call)
        if not self._leader_tracker.cluster:  # from now on, use only nodes of this cluster
            self._leader_tracker.cluster = call.cluster
        return call.future.set_result(value)

    def _handle_outcomes(self, call: PendingCall, part: Response) -> None:
        """Collect the parts of the response to a round. Then end it, or retry its rest."""
        round_ = call.round
        if round_ is None or not isinstance(part, Outcomes):
            return self._fail(call, outcome_unknown(call, 'the response is of the wrong kind'))
        call.parts += (part,)
        count = sum(len(each.outcomes) for each in call.parts)
        missing = len(round_.actions) - len(round_.outcomes)
        if count < part.total:
            return self._sent.add(call)
        if count > missing or (count == missing) is not (part.failure is None):
            return self._fail(
                call, outcome_unknown(call, 'the response has too few or many results')
            )
        for each in sorted(call.parts, key=attrgetter('start')):
            round_.outcomes += map(_decode_outcome, each.outcomes)
        if part.failure is None:
            return self._succeed(call, 'null')
        call.name = round_.actions[len(round_.outcomes)]
        return self._handle_error(call, error_of(part.failure))

    def _handle_error(self, call: PendingCall, error: ConsensualError) -> None:
        """Retry a call if its error is temporary and there is time left; fail it otherwise."""
        if isinstance(error, SessionLost) and call.session is not None:
            return self._handle_lost_session(call, error)
        if isinstance(error, InvalidParameters):
            return self._handle_refusal(call, error)
        # A node itself waits for an activation that is imminent, before it reports `NotInUse`.
        if is_temporary(error) or isinstance(error, NodeStopped):
            if isinstance(error, (NodeStopped, NotMember)):
                self._leader_tracker.switch_node()
            if call.seen:
                # A node reports `NoLeader` only when the timeout of the watch is over.
                elapsed = call.timeout if isinstance(error, NoLeader) else 0.0
                return self._fail(call, _Interrupted(elapsed))
            if isinstance(error, NodeStopped):  # not the caller's error: other nodes may run
                error = NoLeader(str(error))
            call.error = error
            call.may_have_been_applied |= isinstance(error, OutcomeUnknown)
            # If a node has used its whole timeout, too little time is left for another attempt.
            average = RETRY_DELAY * 2 ** min(call.refusals, MAX_DOUBLINGS)
            if isinstance(error, Overloaded):
                call.refusals += 1
                longer = min(average * call.size / RETRY_SIZE, call.remaining_time / 4)
                average = max(average, longer)
            needed_time = (1 - NODE_TIMEOUT_SHARE) * call.timeout + 2 * average
            if call.remaining_time > needed_time:
                delay = average * self._random.uniform(0.5, 1.5)
                call.future.get_loop().call_later(delay, self._submit, call)
                return
        self._fail(call, error)

    def _handle_refusal(self, call: PendingCall, refusal: InvalidParameters) -> None:
        """Send a call again if the node only lacks a field that it does not use; else fail it."""
        text = call.text if call.round is None else call.round.texts[len(call.round.outcomes)]
        error = self._unknown_fields.learn(call.number, call.name, text, refusal)
        return self._submit(call) if error is None else self._fail(call, error)

    def _handle_lost_session(self, call: PendingCall, error: ConsensualError) -> None:
        """Submit a command again in a new session, or fail it if it may have been applied.

        Without its old session, the cluster could not recognise the command as a duplicate.
        """
        if self._session is call.session:
            self._session = None
        if call.may_have_been_applied:
            return self._fail(call, error)
        call.session, call.error = None, error
        return self._submit(call)

    def _expire(self, call: PendingCall) -> None:
        """Fail a call that has timed out, and perhaps allow nodes of any cluster again."""
        self._fail(call, self._timeout_error(call))
        # The client may switch to another cluster only after it has tried all known nodes for a
        # whole timeout. Otherwise it could send commands to a seed that has left the cluster. It
        # does not switch while a call that may have been applied is waiting: only the cluster that
        # received this call knows its outcome.
        if self._leader_tracker.has_searched_all_nodes(self._timeout) and not any(
            each.may_have_been_applied for each in self._calls or ()
        ):
            self._leader_tracker.cluster = ''

    def _timeout_error(self, call: PendingCall) -> ConsensualError:
        connection_errors = self._leader_tracker.connection_errors
        if self._may_be_applied(call):
            reason = f'no response within {call.timeout:g} s'
            return outcome_unknown(
                call, f'{reason}: {connection_errors}' if connection_errors else reason
            )
        error = call.error
        if error is None and call.session is None and self._opening_call is not None:
            error = self._opening_call.error  # the call was waiting for this session
        connection = self._leader_tracker.connection
        is_served = connection is not None and not connection.is_silent
        is_ready = call.kind != 'command' or call.session is not None
        if error is None and is_served and is_ready and not call.number:
            return Overloaded(
                f'{call.name!r} was not done: it has waited behind other calls of this client for '
                f'{call.timeout:g} s; make fewer calls at once, or retry later'
            )
        return error or NoLeader(
            f'{call.name!r} was not done: no node responded within {call.timeout:g} s: '
            f'{connection_errors or "retry later"}'
        )

    def _may_be_applied(self, call: PendingCall) -> bool:
        return call.kind == 'command' and (call.may_have_been_applied or call in self._sent)

    def _fail(self, call: PendingCall, error: ConsensualError) -> None:
        """Fail a call: with `OutcomeUnknown` if it is a command that may have been applied."""
        # Example: a response was lost with its connection, and the next node reports `NoLeader`.
        # The command was not applied by the second attempt, but may have been by the first one.
        # Only `ProcessorFailed` and `LeaseLost` are certain: they are the outcome of the command.
        is_outcome = isinstance(error, (OutcomeUnknown, ProcessorFailed, LeaseLost))
        if self._may_be_applied(call) and not is_outcome:
            error = outcome_unknown(call, str(error))
        self._forget(call)
        if not call.future.done():
            call.future.set_exception(error)

    def _forget(self, call: PendingCall) -> None:
        """Stop tracking a call that has ended."""
        if self._calls is not None:
            self._calls.pop(call, None)
        self._waiting.discard(call)
        self._sent.pop(call.number)
        if call.session is not None:
            call.session.unfinished.discard(call.sequence)


class _ClientBackend:
    """The `Backend` of a client. It calls the public methods, which a subclass may override."""

    poll_interval = 0.2
    is_current = False

    def __init__(
        self,
        client: Client,
        timeout: float,
        conditions: Conditions,
        tracker: LeaderTracker,
        send_round: SendRound,
        make_name: Callable[[], str],
    ) -> None:
        self._client, self._tracker = client, tracker
        self.timeout, self.conditions, self.send_round = timeout, conditions, send_round
        self.leases = LeaseHolder(self.execute, make_name)

    @property
    def cluster_id(self) -> str:
        return self._tracker.cluster

    def execute(self, action: str, parameters: Any, *, timeout: float) -> Awaitable[Any]:
        return self._client.execute(action, parameters, timeout=timeout)

    def query(
        self,
        name: str,
        parameters: Any,
        *,
        consistency: Consistency = 'linearizable',
        timeout: float,
    ) -> Awaitable[Any]:
        return self._client.query(name, parameters, consistency=consistency, timeout=timeout)

    def watch_query(self, name: str, parameters: Any) -> AsyncIterator[Any]:
        return self._client.watch_query(name, parameters)

    async def find_protocol_version(self) -> int:
        return protocol_version_of((await self._client.status()).in_use)


def _too_old(call: PendingCall, connection: ClientConnection) -> NotInUse:
    what = f'waiting for {call.name!r}' if call.round is None else 'a bulk call'
    return NotInUse(
        f'{what} is not possible on {connection.url.host}: start the newest version on all members'
    )


_NOT_JSON = ValueError, RecursionError, msgspec.MsgspecError


def _invalid_result(name: str, error: Exception) -> ConsensualError:
    return ConsensualError(f'{name!r}: the result is not valid JSON: {error}')


def _decode_outcome(encoded: str | Failure) -> Outcome:
    if not isinstance(encoded, str):
        return Outcome(None, error_of(encoded))
    try:
        return Outcome(codec.decode(encoded))
    except _NOT_JSON as error:
        return Outcome(None, _invalid_result('execute_many', error))


def _check_name(name: str) -> None:
    """Raise `InvalidParameters` if a request cannot contain the name."""
    try:
        size = len(name.encode())
    except UnicodeEncodeError as error:
        raise InvalidParameters(f'invalid name {name!r}: {error}') from error
    if size > NAME_LIMIT:
        raise InvalidParameters(f'the name is too long: {size} bytes, at most {NAME_LIMIT}')


def _parse_seed(seed: URL | str, schemes: Collection[str]) -> URL:
    """Return the URL of a node, without query and fragment. Raises `InvalidAddress`."""
    try:
        url = URL(seed)
    except (TypeError, ValueError) as error:
        raise InvalidAddress(hide_credentials(f'invalid URL {seed!r}: {error}')) from None
    if url.scheme not in schemes or not url.host:
        shown = hide_credentials(repr(str(url)))
        raise InvalidAddress(f'invalid URL {shown}: use one like http://node.example:8000')
    return url.with_query(None).with_fragment(None)


def _decode_url(kind: type, value: Any) -> Any:
    """Decode a URL in a `NodeStatus`; msgspec calls this for types that JSON does not have."""
    if kind is URL:
        return URL(value)
    raise TypeError(f'cannot decode a {kind.__name__}')
