"""The server and client sides of `GET /backup`, which downloads the replicated state.

The body is one line of JSON (a `raft.Stored` with empty snapshot data), then the raw snapshot data.
"""

from asyncio import get_running_loop
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec
from aiohttp import ClientResponse, web
from msgspec.structs import replace

from consensual import raft
from consensual._host.threads import own_threads
from consensual._net.limits import ATTACH_LIMIT, SEND_TIMEOUT
from consensual._net.messages import access_denied, timeout_of, write_chunk
from consensual._net.route_limits import reserve_backup
from consensual.raft import Stored
from consensual.raft.large_state.spool import Spool
from consensual.raft.records import chunks_of

READ_TIMEOUT = 30.0
"""Seconds to wait until the node has applied all earlier commands. The client may choose less.

A longer timeout in a request is valid, because it includes the transfer, but does not extend this.
"""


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
            backup = await self._node.operations.back_up(timeout=timeout, streamed=True)
            assert backup.snapshot is not None  # noqa: S101 - every backup has a snapshot
            without_data = replace(backup, snapshot=replace(backup.snapshot, data=b''))
            head = msgspec.json.encode(without_data) + b'\n'
            data = backup.snapshot.data
            response = web.StreamResponse(headers={'Content-Type': 'application/octet-stream'})
            response.content_length = len(head) + len(data)
            with suppress(OSError):  # the client will notice that the body is truncated
                await write_chunk(request, response, head, self._send_timeout)
                loop, chunks = get_running_loop(), chunks_of(data)
                while chunk := await loop.run_in_executor(own_threads, next, chunks, b''):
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
        'this request may have come from a web page on another site: to get a backup, run '
        '"consensual backup FILE --node URL"',
    )


async def receive_backup(
    response: ClientResponse, report: Callable[[int], None], directory: Path | None = None
) -> Stored:
    """Return the backup in a response to `GET /backup`. This is the client's side.

    report: called with the number of bytes of each chunk that has arrived.
    directory: keep large data in a temporary file there, as a `SnapshotData`.

    Raises `ValueError` if the body is not a backup. The checksum of the data is not checked here;
    `storage.backup.write_backup` does that.
    """
    try:
        backup = msgspec.json.decode(await response.content.readline(), type=Stored)
    except msgspec.MsgspecError as error:
        raise ValueError(f'not a backup: {error}') from error
    if backup.snapshot is None:
        raise ValueError('not a backup: it has no snapshot')
    spool = Spool(directory)
    async for chunk in response.content.iter_any():
        spool.append(chunk)
        if spool.backlog:
            await get_running_loop().run_in_executor(own_threads, spool.flush)
        report(len(chunk))
    snapshot = replace(backup.snapshot, data=spool.finish())
    return replace(backup, snapshot=snapshot)
