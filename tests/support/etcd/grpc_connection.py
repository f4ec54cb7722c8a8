"""Clients of the gRPC API that take and return JSON values, as those of the JSON API do.

They convert messages with protobuf's own mapping, not with the code that they test.
"""

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from queue import SimpleQueue
from typing import Any

import grpc
from google.protobuf.json_format import MessageToDict, ParseDict
from grpc import aio

from consensual.etcd.errors import STATUSES
from consensual.etcd.grpc.messages import METHODS, class_of
from consensual.etcd.grpc.server import PATHS
from tests.support.etcd.connection import Answer

NAMES = {path[1:]: name for name, path in PATHS.items()}
"""The method for each path of the JSON API."""

OPTIONS = (
    ('grpc.enable_http_proxy', 0),
    ('grpc.use_local_subchannel_pool', 1),  # each channel has a connection of its own
    ('grpc.max_receive_message_length', -1),
)


def conversions_of(path: str) -> dict[str, Any]:
    """Return the arguments that make a call of grpcio take and return JSON values."""
    method = METHODS[NAMES[path]]
    request, response = class_of(method.request), class_of(method.response)
    return {
        'method': NAMES[path],
        'request_serializer': lambda value: ParseDict(value, request()).SerializeToString(),
        'response_deserializer': lambda data: MessageToDict(
            response.FromString(data), preserving_proto_field_name=True
        ),
    }


class GrpcConnection:
    """Has the methods of `Connection`. Its URL is `grpc://HOST:PORT`."""

    def __init__(self, url: str, timeout: float) -> None:
        self._channel = grpc.insecure_channel(url.removeprefix('grpc://'), OPTIONS)
        self._timeout = timeout
        self._requests: deque[tuple[Any, ...]] = deque()
        self._stream: Iterator[Any] | None = None
        self._stream_requests: SimpleQueue[Any] = SimpleQueue()

    def close(self) -> None:
        """Close the connection."""
        self._stream_requests.put(None)
        self._channel.close()

    def send(self, requests: Sequence[tuple[Any, ...]]) -> None:
        """Keep requests. Calls of gRPC have no order, so each is made when its answer is read."""
        self._requests += requests

    def receive(self) -> Answer:
        """Return the answer to the next request, with the status that the JSON API would have."""
        path, body = self._requests.popleft()
        call = self._channel.stream_stream(**conversions_of(path))
        try:
            (answer,) = call(iter([body]), timeout=self._timeout)
        except grpc.RpcError as error:
            code = error.code().value[0]
            return STATUSES.get(code, 0), {'error': error.details(), 'code': code}
        return 200, answer

    def read_head(self) -> int:
        """Begin the next request as a stream, which stays open."""
        path, *bodies = self._requests.popleft()
        for body in bodies:
            self._stream_requests.put(body)
        call = self._channel.stream_stream(**conversions_of(path))
        self._stream = call(iter(self._stream_requests.get, None))
        return 200

    def read_message(self) -> Any:
        """Return the next message of the stream; return the error if there is none."""
        try:
            return {'result': next(self._stream or iter(()))}
        except (grpc.RpcError, StopIteration) as error:
            return f'no message: {error!r}'


class GrpcClient:
    """A client for asyncio.

    metadata: sent with each call, such as `token`.
    """

    def __init__(self, channel: aio.Channel, **metadata: str) -> None:
        self.channel = channel
        self._metadata = tuple(metadata.items())

    def start(self, path: str, body: Any = None) -> Any:
        """Begin a call with one response. It can be awaited and cancelled."""
        return self.channel.unary_unary(**conversions_of(path))(body or {}, metadata=self._metadata)

    async def ask(self, path: str, body: Any = None) -> Any:
        """Return the response without its header, or the code and the text of the error."""
        return await outcome_of(self.start(path, body))

    async def open(self, path: str, *bodies: Any) -> Any:
        """Begin a stream, and send these requests on it."""
        call = self.channel.stream_stream(**conversions_of(path))(metadata=self._metadata)
        for body in bodies:
            await call.write(body)
        return call


async def outcome_of(response: Any) -> Any:
    """Wait for a response; return it without its header, or the code and the text of the error."""
    try:
        async with asyncio.timeout(60):
            answer = await response
    except aio.AioRpcError as error:
        return error.code().name, error.details()
    return {name: value for name, value in answer.items() if name != 'header'}
