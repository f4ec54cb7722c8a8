"""Responses with many keys or large values. They take no more memory than their encoded size.

Their fields refer to the records of the store, which never change. A thread converts and encodes a
few records at a time. The result is a list of chunks, and each one is freed when it was sent.

Responses that are too small for the thread, and plain gets, are encoded on the event loop.
`EncodingThrottle` spreads that work over its iterations.
"""

from asyncio import Future, get_running_loop
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import starmap
from typing import Any

from msgspec.json import encode

from consensual._net.route_limits import CHUNK_SIZE
from consensual.etcd import responses
from consensual.machines.kv.results import in_groups

BYTES_PER_ITERATION = 1 << 20
"""Bytes of responses that the event loop encodes before it lets other work run."""

MAX_UNTHROTTLED_SIZE = 1 << 13
"""Responses of up to this many bytes never wait behind larger ones in the `EncodingThrottle`."""


class EncodingThrottle:
    """Limits the responses that are encoded in one loop iteration to about `BYTES_PER_ITERATION`.

    Concurrent reads share a read index, so they wake together. If each encoded a large value
    immediately, the node would send no heartbeat until the last one had finished.
    """

    def __init__(self) -> None:
        # If the allowance is used up, `_refill` is scheduled. Otherwise no read is waiting.
        self._allowance = BYTES_PER_ITERATION
        self._waiting: deque[tuple[Future[None], int]] = deque()

    async def wait(self, size: int) -> None:
        """Wait until a response of `size` bytes may be encoded."""
        if size <= MAX_UNTHROTTLED_SIZE:
            return
        if self._allowance > 0:
            self._spend(size)
            return
        future: Future[None] = get_running_loop().create_future()
        self._waiting.append((future, size))
        await future

    def _spend(self, size: int) -> None:
        self._allowance -= size
        if self._allowance <= 0:
            get_running_loop().call_soon(self._refill)

    def _refill(self) -> None:
        self._allowance = BYTES_PER_ITERATION
        while self._waiting and self._allowance > 0:
            future, size = self._waiting.popleft()
            if not future.cancelled():
                future.set_result(None)
                self._spend(size)


class LargeResponse(dict[str, Any]):
    """The fields of a response whose ranges are `KeyValues`; see `EtcdApi.encode_large`.

    room: the bytes to reserve in `RouteLimits`; 0 if the response must not be refused.
    """

    def __init__(self, fields: Mapping[str, Any], room: int) -> None:
        super().__init__(fields)
        self.room = room


class KeyValues(Sequence[dict[str, str]]):
    """A lazy form of `responses.key_values`, which converts each record when it is accessed."""

    def __init__(self, records: Mapping[str, str]) -> None:
        self._records = records

    def __len__(self) -> int:
        return len(self._records)

    def __getitem__(self, index: int | slice) -> Any:
        if isinstance(index, slice):
            return [*starmap(responses.key_value, self._items[index])]
        return responses.key_value(*self._items[index])

    @cached_property
    def _items(self) -> list[tuple[str, str]]:
        return [*self._records.items()]

    def groups(self) -> Iterator[dict[str, str]]:
        """Yield the records by their keys, a few at a time."""
        return in_groups(self._records)


def has_key_values(value: object) -> bool:
    """Return whether a value is, or contains, `KeyValues`."""
    if isinstance(value, dict):
        return any(map(has_key_values, value.values()))
    if isinstance(value, list):
        return any(map(has_key_values, value))
    return type(value) is KeyValues


def encode_json(value: Any) -> Iterator[bytes]:
    """Yield the JSON text of a value in pieces."""
    if not has_key_values(value):
        yield encode(value)
    elif isinstance(value, dict):
        for position, (name, item) in enumerate(value.items()):
            yield (b',' if position else b'{') + encode(name) + b':'
            yield from encode_json(item)
        yield b'}'
    elif isinstance(value, list):
        for position, item in enumerate(value):
            yield b',' if position else b'['
            yield from encode_json(item)
        yield b']'
    else:
        for position, group in enumerate(value.groups()):
            yield b',' if position else b'['
            yield encode(responses.key_values(group))[1:-1]
        yield b']'


def join_small(pieces: Iterable[bytes]) -> list[bytes]:
    """Join small pieces into larger chunks, because each chunk costs a frame or a system call."""
    chunks = []
    chunk = b''
    for piece in pieces:
        if len(chunk) >= CHUNK_SIZE // 4:
            chunks.append(chunk)
            chunk = b''
        chunk += piece
    return [*chunks, chunk]


def consume(chunks: list[bytes]) -> Iterator[bytes]:
    """Yield the chunks, and remove them from the list, so that each is freed after its use."""
    chunks.reverse()
    while chunks:
        yield chunks.pop()
