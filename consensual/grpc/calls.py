"""One gRPC call: decodes its requests and encodes its responses, with limits on size and time.

The calls are carried out by `EtcdApi`, which also serves etcd's JSON API. So requests and responses
are converted between protobuf and the dicts of that API, called "fields" here.
"""

from asyncio import timeout as time_limit
from collections.abc import AsyncIterator, Mapping
from typing import Any

from grpc import aio

from consensual.grpc import messages
from consensual.grpc.messages import Method
from consensual.grpc.port import Relay
from consensual.http.etcd import EtcdApi
from consensual.http.etcd.errors import INTERNAL, UNAVAILABLE, EtcdError, invalid
from consensual.http.limits import SEND_TIMEOUT
from consensual.http.requests import BODY_TIMEOUT
from consensual.machines.kv.transactions import TOO_LARGE

Context = aio.ServicerContext[bytes, bytes]

HEAVY_RESPONSE = 1 << 20
"""A response with more weight is encoded in a thread, so that it does not delay heartbeats.

The weight estimates the work of encoding. One character of a value has the weight 1.
"""

ITEM_WEIGHT = 1000
"""The weight of an item of a list, in addition to that of its characters."""


class Call:
    """One gRPC call.

    A node limits the total size of the responses that its clients have not read yet. `api.unread`
    keeps that total (see `http.unread_answers`). It polls `unsent` of each call, and calls `abort`
    if a client reads too slowly.

    limit: the largest size of a request, in bytes.
    unsent: the bytes of the whole latest response until grpcio has sent all of it; then 0.
    """

    __slots__ = '__weakref__', '_api', '_context', '_limit', '_method', '_relay', 'unsent'

    def __init__(
        self, api: EtcdApi, method: Method, context: Context, relay: Relay, limit: int
    ) -> None:
        self._api = api
        self._method = method
        self._context = context
        self._relay = relay
        self._limit = limit
        self.unsent = 0

    def abort(self) -> None:
        """Disconnect the client: grpcio cannot end a call in the middle of a response."""
        self._relay.abort()

    async def read(self) -> dict[str, Any]:
        """Return the fields of the only request. Raises `EtcdError`."""
        try:
            async with time_limit(BODY_TIMEOUT):
                data = await self._context.read()
        except TimeoutError:
            text = f'etcdserver: the request did not arrive within {BODY_TIMEOUT:g} s'
            raise EtcdError(UNAVAILABLE, text) from None
        if not isinstance(data, bytes):
            raise EtcdError(INTERNAL, 'grpc: the call has no request')
        return self._decode(data)

    async def read_all(self) -> AsyncIterator[dict[str, Any]]:
        """Yield the fields of the requests as they arrive. Raises `EtcdError`."""
        if not self._method.has_many_requests:
            yield await self.read()
            return
        while isinstance(data := await self._context.read(), bytes):
            yield self._decode(data)

    def _decode(self, data: bytes) -> dict[str, Any]:
        if len(data) > self._limit:
            raise invalid(TOO_LARGE)
        return messages.decode(self._method.request, data)

    async def encode(self, fields: Mapping[str, Any]) -> bytes:
        """Return an encoded response. Its size stays in `unsent` until `release` is called.

        For a stream, raises `Overloaded` if the node has too many unread responses.
        """
        if _weigh(fields) > HEAVY_RESPONSE:
            data = await self._api.run_in_thread(
                messages.encode_in_pieces, self._method.response, fields
            )
        else:
            data = messages.encode(self._method.response, fields)
        # Only streams are refused, because their clients can continue on another node. The
        # response of any other call may be the only report of a completed write.
        if self._method.has_many_responses:
            self._api.unread.check_room(len(data))
        self.unsent = len(data)
        self._api.unread.add(self, len(data))
        return data

    def release(self) -> None:
        """Let `api.unread` see, at its next poll, that the latest response needs no more memory."""
        self.unsent = 0

    async def send(self, fields: Mapping[str, Any]) -> None:
        """Send the next response of a stream. Disconnect a client that does not read it."""
        data = await self.encode(fields)
        try:
            async with time_limit(SEND_TIMEOUT):
                await self._context.write(data)
        except TimeoutError:
            self.abort()
            raise
        except (aio.BaseError, aio.InternalError) as error:
            raise ConnectionResetError('the client has ended the call') from error
        self.release()


def _weigh(value: Any) -> int:
    """Return the weight of a value, or any weight above `HEAVY_RESPONSE` if it is that heavy."""
    if isinstance(value, str):
        return len(value)
    if isinstance(value, dict):
        return sum(map(_weigh, value.values()))
    if isinstance(value, list):
        weight = ITEM_WEIGHT * len(value)
        if weight > HEAVY_RESPONSE:  # the response is heavy, whatever the items are
            return weight
        return weight + sum(map(_weigh, value))
    return 0
