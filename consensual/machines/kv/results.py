"""Measures the results of transactions, and encodes large ones without a copy of the store."""

from collections.abc import Iterator, Mapping
from typing import Any

from msgspec.json import encode

LARGE_RESULT = 1 << 20
"""A read returns a `LargeResult` if its records have more than this many characters."""

GROUP_SIZE = 1 << 16
"""About how many bytes of a response are encoded at a time."""

KEY_SIZE = 150
"""Estimated bytes of overhead for each key in a response of etcd's API."""


def measure(result: Mapping[str, Any]) -> tuple[int, int]:
    """Return the number of keys that were read, and the total length of their records."""
    records = result.get('records', {})
    keys = len(records)
    characters = sum(map(len, records.values()))
    for response in result.get('responses', ()):
        more_keys, more_characters = measure(response)
        keys = keys + more_keys
        characters = characters + more_characters
    return keys, characters


def in_groups(records: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Yield the records by their keys, in groups of about `GROUP_SIZE`."""
    group: dict[str, str] = {}
    size = 0
    for key, text in records.items():
        if size >= GROUP_SIZE:
            yield group
            group = {}
            size = 0
        group[key] = text
        size += KEY_SIZE + len(key) + len(text)
    yield group


class LargeResult(dict[str, Any]):
    """The result of a large `read`. No command changes it, so it can be encoded while it is sent.

    Its JSON text can have six times the size of the store, because of escapes.
    """

    @property
    def least_size(self) -> int:
        """A lower bound for the length of the JSON text, in characters."""
        return measure(self)[1]

    def encode(self) -> Iterator[bytes]:
        """Yield the JSON text in pieces."""
        return _encode_result(self)


def _encode_result(result: Mapping[str, Any]) -> Iterator[bytes]:
    pending = b'{'  # short fragments are buffered, and yielded with the next piece
    for position, (name, value) in enumerate(result.items()):
        pending += (b',' if position else b'') + encode(name) + b':'
        if name == 'records':
            for number, group in enumerate(in_groups(value)):
                yield (b',' if number else pending + b'{') + memoryview(encode(group))[1:-1]
            pending = b'}'
        elif name == 'responses' and value:
            for number, response in enumerate(value):
                yield b',' if number else pending + b'['
                yield from _encode_result(response)
            pending = b']'
        else:
            pending += encode(value)
    yield pending + b'}'
