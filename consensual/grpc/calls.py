"""One gRPC call: decodes its requests and encodes its responses, with limits on size and time."""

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
from consensual.machines.transactions import TOO_LARGE

Context = aio.ServicerContext[bytes, bytes]

LARGE_RESPONSE = 1 << 20
"""A larger response is encoded in a thread, so that it does not delay heartbeats. See `_weigh`."""

RECORD_WEIGHT = 1000
"""An item of a list takes about as long to encode as this many characters of a value."""


class Call:
    """One gRPC call. It is also a `Reader` for `UnreadAnswers`, which limits unsent responses.

    limit: the largest size of a request, in bytes.
    unsent: the size of the response that grpcio has not sent completely, in bytes.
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
        """Return the JSON value of the only request. Raises `EtcdError`."""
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
        """Yield the JSON values of the requests as they arrive. Raises `EtcdError`."""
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
        """Return an encoded response. It counts as unread until `release` is called."""
        if _weigh(fields) > LARGE_RESPONSE:
            data = await self._api.convert(messages.encode_in_pieces, self._method.response, fields)
        else:
            data = messages.encode(self._method.response, fields)
        if self._method.has_many_responses:  # only streams may be refused: they resume elsewhere
            self._api.unread.check_room(len(data))
        self.unsent = len(data)
        self._api.unread.add(self, len(data))
        return data

    def release(self) -> None:
        """Do not count the latest response any more: it was sent, or the call has ended."""
        self.unsent = 0

    async def send(self, fields: Mapping[str, Any]) -> None:
        """Send one of many responses; see `Send`. Disconnect a client that does not read."""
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
    """Estimate the work to encode a value, in characters. A long list counts only by its length."""
    if isinstance(value, str):
        return len(value)
    if isinstance(value, dict):
        return sum(map(_weigh, value.values()))
    if isinstance(value, list):
        weight = RECORD_WEIGHT * len(value)
        return weight if weight > LARGE_RESPONSE else weight + sum(map(_weigh, value))
    return 0
