"""JSON responses: `{"error": null | text, "result": …}`, with the HTTP status for each error."""

from asyncio import timeout as time_limit
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, Optional

import msgspec
from aiohttp import web
from yarl import URL

from consensual._host.logs import sendable
from consensual.raft import errors
from consensual.raft.errors import ConsensualError

if TYPE_CHECKING:
    from consensual.raft import Node  # not at run time: clients import this module, too

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

STATUSES: Mapping[type[ConsensualError], int] = {
    ConsensualError: 500,
    errors.CallerError: 400,
    errors.TooLarge: 413,
    errors.UnknownAction: 404,
    errors.UnknownQuery: 404,
    errors.AlreadyMember: 409,
    errors.UnknownMember: 409,
    errors.WaitingInsideProcessor: 500,
    errors.SnapshotUnsupported: 501,
    errors.NodeStopped: 503,
    errors.WrongLoop: 500,
    errors.ProcessorFailed: 422,
    errors.ClusterError: 503,
    errors.NotMember: 421,
    errors.NodeUnreachable: 502,
    errors.NodeNotEmpty: 409,
    errors.AttachFailed: 502,
    errors.NotInUse: 503,
    errors.ProgramOutdated: 409,
    errors.MembershipChangeInProgress: 409,
    errors.OutcomeUnknown: 504,
    errors.StorageFull: 507,
}
"""HTTP status of each error class. Other classes have the status of their nearest base class."""

_NODE_FAILURES = errors.InvariantViolated, errors.StorageError, errors.UnknownAction
"""Errors that can stop a node. Each later call of the stopped node raises the same error again.

`UnknownAction` stops a node if it has to apply a committed command for which it has no processor,
the function that applies commands of that name.
"""

RETRY_AFTER = 1
"""Seconds in the `Retry-After` header of a 503. After this time, an election is usually over."""


def status_of(error: ConsensualError) -> int:
    """Return the HTTP status for an error."""
    return next(STATUSES[kind] for kind in type(error).__mro__ if kind in STATUSES)


def hide_node_failure(node: 'Node', error: ConsensualError) -> ConsensualError:
    """Return `NodeStopped` in place of the error that has stopped the node.

    A stopped node raises that error for every new call, although the error has nothing to do with
    the call: for example, `UnknownAction` for an action that exists. `NodeStopped` says that the
    call was not done. Other errors are returned unchanged, also `OutcomeUnknown` for a command that
    may have been applied before the failure.
    """
    if isinstance(error, _NODE_FAILURES) and node.status.failure is not None:
        return errors.NodeStopped(f'the node has stopped because of an error: {error}')
    return error


def _encode_url(value: Any) -> str:
    """Encode a URL; msgspec calls this for types that JSON does not have."""
    if isinstance(value, URL):
        return str(value)
    raise TypeError(f'cannot encode a {type(value).__name__}')


_encode = msgspec.json.Encoder(enc_hook=_encode_url).encode


def encode_result(result: Any) -> bytes:
    """Encode the result of a processor or a query as JSON.

    Raises `ConsensualError` if JSON cannot represent it.
    """
    try:
        return _encode(result)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise ConsensualError(
            f'the call succeeded, but its result cannot be sent as JSON: {error}'
        ) from error


def json_response(result: Any) -> web.Response:
    """Return the response for a successful request. Raises the error of `encode_result`."""
    body = encode_result({'error': None, 'result': result})
    return web.Response(body=body, content_type='application/json')


def error_response(
    status: int, text: str, *, result: Any = None, headers: Optional[Mapping[str, str]] = None
) -> web.Response:
    """Return the response for a failed request. A 503 gets a `Retry-After` header."""
    all_headers = {**headers} if headers else {}
    if status == 503:
        all_headers['Retry-After'] = str(RETRY_AFTER)
    body = _encode({'error': sendable(text), 'result': result})
    return web.Response(
        body=body, status=status, content_type='application/json', headers=all_headers
    )


def access_denied(
    kind: type[web.HTTPException], text: str, *, headers: Optional[Mapping[str, str]] = None
) -> web.HTTPException:
    """Return an exception that makes aiohttp send the text as a JSON response.

    kind: the exception class, which decides the HTTP status.
    """
    body = error_response(kind.status_code, text).text
    return kind(text=body, content_type='application/json', headers=headers)


async def write_part(
    request: web.Request, response: web.StreamResponse, data: bytes | memoryview, timeout: float
) -> None:
    """Send a part of a long response. The first call also sends the status line and the headers.

    timeout: seconds after which a client that does not read is disconnected.

    Raises `OSError` after that timeout, or if the client has disconnected.
    """
    try:
        async with time_limit(timeout):
            if not response.prepared:
                await response.prepare(request)
            await response.write(data)
    except OSError:
        if request.transport is not None:
            request.transport.abort()
        raise


@web.middleware
async def json_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Send errors of aiohttp as JSON, too: unknown routes and methods that are not allowed."""
    try:
        return await handler(request)
    except web.HTTPException as error:
        # A JSON error comes from `access_denied`; below 400 it is a redirect, not an error.
        if error.content_type == 'application/json' or error.status < 400:
            raise
        headers = {
            name: value
            for name, value in error.headers.items()
            if name.lower() not in ('content-type', 'content-length')
        }
        return error_response(error.status, error.reason, headers=headers)
    except ConnectionResetError:  # the client has disconnected, and gets no response
        return error_response(499, 'the client closed the connection before the response')
