"""Reads and checks REST requests: body, timeout, and cluster id.

See `rest` for how the requests are handled.
"""

from asyncio import timeout as time_limit
from math import isfinite
from typing import Any

import msgspec
from aiohttp import ClientPayloadError, web
from aiohttp.http_exceptions import HttpProcessingError
from yarl import URL

from consensual import raft
from consensual.http.client_protocol import TIMEOUT_LIMIT
from consensual.raft.errors import InvalidAddress, InvalidParameters, NotMember, TooLarge
from consensual.raft.validation import hide_credentials

BODY_LIMIT = 1 << 20
"""Largest request body, in bytes."""

URL_LIMIT = 64
"""Largest number of URLs in the body of one request."""

BODY_TIMEOUT = 10.0
"""Seconds within which the whole body must arrive."""

TIMEOUT_HEADER = 'Request-Timeout'
CLUSTER_HEADER = 'Consensual-Cluster'

NO_BODY = object()
"""Returned by `read_json` for a request without a body. None stands for the JSON value `null`."""

BODY = web.RequestKey('body', bytes)
"""Key under which a request caches its body. `short_way` sets it when it reuses the request."""

_decode = msgspec.json.Decoder().decode


async def read_json(request: web.Request) -> Any:
    """Return the JSON value in the request body, or `NO_BODY`.

    Raises `TooLarge` if the body is larger than `BODY_LIMIT`, `InvalidParameters` if it is
    incomplete, not JSON, or nested too deeply, `HTTPRequestTimeout` if it does not arrive within
    `BODY_TIMEOUT`, and `HTTPUnsupportedMediaType` if it is compressed.
    """
    body = await read_body(request)
    if not body:
        return NO_BODY
    try:
        return _decode(body)
    except RecursionError:
        raise InvalidParameters('the JSON in the body is nested too deeply') from None
    except (ValueError, msgspec.MsgspecError) as error:
        raise InvalidParameters(f'the body is not valid JSON: {error}') from error


async def read_body(request: web.Request, limit: int = BODY_LIMIT) -> bytes:
    """Return the request body. Raises the errors of `read_json`.

    limit: the largest size, in bytes.
    """
    body = request.get(BODY)
    if body is None:
        body = request[BODY] = await _receive_body(request, limit)
    if len(body) > limit:
        raise _too_large(limit)
    return body


async def _receive_body(request: web.Request, limit: int) -> bytes:
    if request.headers.get('Content-Encoding', 'identity') != 'identity':
        raise web.HTTPUnsupportedMediaType(
            reason='compressed bodies are not supported: send the body without compression'
        )
    if (request.content_length or 0) > limit:
        raise _too_large(limit)
    chunks: list[bytes] = []
    size = 0
    try:
        if request.content.is_eof() and request.content_length is not None:
            return request.content.read_nowait()  # the whole body is here, as usual if it is short
        async with time_limit(BODY_TIMEOUT):
            while not request.content.at_eof():
                chunk = await request.content.readany()
                size += len(chunk)
                if size > limit:
                    raise _too_large(limit)
                chunks.append(chunk)
    except TimeoutError:
        raise web.HTTPRequestTimeout(
            reason=f'the body did not arrive within {BODY_TIMEOUT:g} s'
        ) from None
    except (ClientPayloadError, HttpProcessingError, web.RequestPayloadError, OSError) as error:
        raise InvalidParameters(f'the body did not arrive completely: {error}') from error
    return b''.join(chunks)


def _too_large(limit: int) -> TooLarge:
    return TooLarge(
        f'the body is larger than {limit} bytes: store large values elsewhere, and '
        'replicate only references to them'
    )


def parse_urls(value: Any) -> list[URL]:
    """Return the URLs in a JSON list. Raises `InvalidParameters` and `InvalidAddress`."""
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise InvalidParameters(
            'invalid body: send a JSON list of URLs like ["http://host:8000"], or no body'
        )
    if len(value) > URL_LIMIT:
        raise InvalidParameters(
            f'too many nodes in one request: {len(value)}, at most {URL_LIMIT}; send more requests'
        )
    return [parse_url(item) for item in value]


def parse_url(value: Any) -> URL:
    """Return the URL in a JSON string. Raises `InvalidParameters` and `InvalidAddress`."""
    if not isinstance(value, str):
        raise InvalidParameters('invalid body: send a URL as a JSON string, or no body')
    try:
        return URL(value)
    except ValueError as error:
        raise InvalidAddress(hide_credentials(f'invalid URL {value!r}: {error}')) from None


def timeout_of(request: web.Request, default: float, limit: float = TIMEOUT_LIMIT) -> float:
    """Return the timeout of a request, in seconds.

    The client sets it with the query parameter `timeout`, or with the header `Request-Timeout`.
    default: returned if the request has no timeout.
    limit: the longest timeout allowed.

    Raises `InvalidParameters` if the timeout is not a number, or out of bounds.
    """
    text = request.query.get('timeout') or request.headers.get(TIMEOUT_HEADER)
    if text is None:
        return default
    try:
        seconds = float(text)
    except ValueError:
        seconds = float('nan')  # refused below
    if not isfinite(seconds) or not 0 < seconds <= limit:
        raise InvalidParameters(f'invalid timeout {text!r}: use seconds above 0, at most {limit:g}')
    return seconds


def bool_parameter(request: web.Request, name: str) -> bool:
    """Return whether a query parameter is `true`; false if it is missing.

    Raises `InvalidParameters` for values other than `true` and `false`.
    """
    text = request.query.get(name, 'false')
    if text not in ('true', 'false'):
        raise InvalidParameters(f'invalid {name}={text!r}: use true or false')
    return text == 'true'


def check_cluster(request: web.Request, node: 'raft.Node') -> None:
    """Raise `NotMember` if the request contains a cluster id, and this node is not in that cluster.

    The id is in the query parameter `cluster`, or in the header `Consensual-Cluster`.
    """
    requested = request.query.get('cluster') or request.headers.get(CLUSTER_HEADER)
    if requested is None:
        return
    cluster_id = node.status.cluster_id
    if requested != cluster_id:
        raise NotMember(
            f'the request is for cluster {requested!r}, but this node is in '
            f'{cluster_id or "no cluster"}: use another node'
        )
