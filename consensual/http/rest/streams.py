"""The streamed responses of the REST API: status changes (`GET /events`), and `GET /backup`.

Status changes are server-sent events; see `Node.watch` for the changes that are reported.

A backup has the state that the cluster replicates. Its body is one line of JSON (a `raft.Stored`
with empty snapshot data), then the raw snapshot data.
"""

from asyncio import FIRST_COMPLETED, Future, ensure_future, gather, get_running_loop, wait
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress

import msgspec
from aiohttp import ClientResponse, web
from msgspec.structs import replace

from consensual import raft
from consensual._net.backpressure import reserve_backup
from consensual._net.connections import detect_loss
from consensual._net.limits import ATTACH_LIMIT, SEND_TIMEOUT
from consensual._net.messages import access_denied, encode_result, timeout_of, write_chunk
from consensual.raft import Stored
from consensual.raft.errors import NodeStopped, Overloaded

HEARTBEAT = 15.0
"""Seconds without a status change after which the stream gets a comment line, which clients ignore.
Without it, a proxy or a client could close the connection as idle."""

STREAM_LIMIT = 64
"""Largest number of open streams."""


class EventStreams:
    """The open event streams of one application.

    heartbeat: seconds between comments while the status does not change.
    send_timeout: seconds to wait for a client that does not read.
    """

    def __init__(
        self, node: 'raft.Node', *, heartbeat: float = HEARTBEAT, send_timeout: float = SEND_TIMEOUT
    ) -> None:
        self._node = node
        self._heartbeat = heartbeat
        self._send_timeout = send_timeout
        self._stop_futures: set[Future[None]] = set()  # one for each stream: `close` completes it

    def __repr__(self) -> str:
        return f'EventStreams({len(self._stop_futures)} open)'

    def close(self) -> None:
        """End all streams, because the server is shutting down."""
        for stopping in self._stop_futures:
            if not stopping.done():
                stopping.set_result(None)

    async def serve(self, request: web.Request) -> web.StreamResponse:
        """Send the current status, then each new one.

        The stream ends when the client disconnects, the node stops, or `close` is called. A client
        that reads too slowly misses the oldest changes. A client that does not read at all is
        disconnected.

        Raises `Overloaded` if `STREAM_LIMIT` streams are open, and `NodeStopped`.
        """
        if len(self._stop_futures) >= STREAM_LIMIT:
            raise Overloaded(
                f'too many event streams are open ({STREAM_LIMIT}): close one, or retry later'
            )
        detect_loss(request.transport)
        stopping: Future[None] = get_running_loop().create_future()
        self._stop_futures.add(stopping)
        try:
            async with aclosing(self._node.watch()) as statuses:
                return await self._send_all(request, statuses, stopping)
        finally:
            self._stop_futures.discard(stopping)

    async def _send_all(
        self,
        request: web.Request,
        statuses: 'AsyncIterator[raft.NodeStatus]',
        stopping: 'Future[None]',
    ) -> web.StreamResponse:
        status = await anext(statuses, None)
        if status is None:  # raise before the response has started, so that the client gets a 503
            raise NodeStopped('the node was stopped: start() it first')
        response = web.StreamResponse(
            headers={'Content-Type': 'text/event-stream', 'Cache-Control': 'no-store'}
        )
        next_status = ensure_future(anext(statuses, None))
        try:
            text = _event_of(status)
            while True:
                try:
                    await write_chunk(request, response, text, self._send_timeout)
                except OSError:  # the client is disconnected
                    break
                await wait(
                    (next_status, stopping), timeout=self._heartbeat, return_when=FIRST_COMPLETED
                )
                if stopping.done():
                    break
                if not next_status.done():
                    text = b': nothing new\n\n'  # a comment, because it begins with a colon
                elif (status := next_status.result()) is not None:
                    text = _event_of(status)
                    next_status = ensure_future(anext(statuses, None))
                else:  # the node was stopped
                    break
        finally:
            next_status.cancel()
            await gather(next_status, return_exceptions=True)
        return response


def _event_of(status: 'raft.NodeStatus') -> bytes:
    return b'event: status\ndata: %b\n\n' % encode_result(status)


READ_TIMEOUT = 30.0
"""Seconds to wait until the node has applied all earlier commands. The client may choose less.

A longer timeout in a request is valid, because it includes the transfer, but does not extend this.
"""

CHUNK_SIZE = 1 << 18
"""Bytes that are sent at a time, so that the event loop is not blocked."""


class Backups:
    """Sends the backups of one node, one at a time; see `reserve_backup`.

    send_timeout: seconds to wait for a client that does not read.
    """

    def __init__(self, node: 'raft.Node', *, send_timeout: float = SEND_TIMEOUT) -> None:
        self._node = node
        self._send_timeout = send_timeout

    async def serve(self, request: web.Request) -> web.StreamResponse:
        """Send a backup.

        Raises `Overloaded` if another backup is being sent, `HTTPForbidden` for a web page of
        another site, and the errors of `Operations.back_up`.
        """
        reject_other_sites(request)
        timeout = min(timeout_of(request, READ_TIMEOUT, ATTACH_LIMIT), READ_TIMEOUT)
        release = reserve_backup(self._node)
        try:
            backup = await self._node.operations.back_up(timeout=timeout)
            assert backup.snapshot is not None  # noqa: S101 - every backup has a snapshot
            without_data = replace(backup, snapshot=replace(backup.snapshot, data=b''))
            head, data = msgspec.json.encode(without_data) + b'\n', memoryview(backup.snapshot.data)
            response = web.StreamResponse(headers={'Content-Type': 'application/octet-stream'})
            response.content_length = len(head) + len(data)
            with suppress(OSError):  # the client sees that the body is shorter than its length
                await write_chunk(request, response, head, self._send_timeout)
                for start in range(0, len(data), CHUNK_SIZE):
                    chunk = data[start : start + CHUNK_SIZE]
                    await write_chunk(request, response, chunk, self._send_timeout)
            return response
        finally:
            release()


def reject_other_sites(request: web.Request) -> None:
    """Raise `HTTPForbidden` unless the request is from an application, the user, or this site.

    A page of another site cannot read the backup, but each `<img>` with this URL could make the
    node capture its state. Browsers send no `Origin` for images, and `Sec-Fetch-Site` only to https
    URLs and to localhost. So the fallback is `Referer`, which a page can suppress, but not change.
    """
    headers = request.headers
    site = headers.get('Sec-Fetch-Site')
    # Browsers always send both of these headers. Some other clients send one of them.
    is_browser = (
        headers.get('User-Agent', '').startswith('Mozilla/') and 'Accept-Language' in headers
    )
    if site in ('same-origin', 'none') or (site is None and not is_browser):
        return
    referring_host = headers.get('Referer', '').partition('://')[2].partition('/')[0]
    if site is None and referring_host == request.host:
        return
    raise access_denied(
        web.HTTPForbidden,
        'a web page of another site may have made this request: to get a backup, run '
        '"consensual backup FILE --node URL"',
    )


async def receive_backup(response: ClientResponse, report: Callable[[int], None]) -> Stored:
    """Return the backup in a response to `GET /backup`. This is the client's side.

    report: called with the number of bytes of each chunk that has arrived.

    Raises `ValueError` if the body is not a backup. The checksum of the data is not checked here;
    `storage.backup.write_backup` does that.
    """
    try:
        backup = msgspec.json.decode(await response.content.readline(), type=Stored)
    except msgspec.MsgspecError as error:
        raise ValueError(f'not a backup: {error}') from error
    if backup.snapshot is None:
        raise ValueError('not a backup: it has no snapshot')
    chunks = []
    async for chunk in response.content.iter_any():
        chunks.append(chunk)
        report(len(chunk))
    snapshot = replace(backup.snapshot, data=b''.join(chunks))
    return replace(backup, snapshot=snapshot)
