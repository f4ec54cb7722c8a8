"""Large dicts and lists in the state of a state machine, split into JSON texts of a few items each.

The JSON encoder and decoder hold the GIL. So a large value in one text would block the event loop,
and the node would miss its heartbeats. For batches of commands, see `core.command_batches` instead.
"""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from msgspec import json

SIZE = 256
"""Maximum number of items in one text."""

STEP = b'\0'
"""A placeholder that an encoder yields after work without output, to let the event loop run."""

_decode = json.Decoder().decode


class LargeItem(NamedTuple):
    """An item of a dict or list that is too large for one text.

    key: the item's key as JSON text with a colon, such as `b'"a":'`; empty for an item of a list.
    value: JSON types, `Batches`, `Deferred` or `Divided`.
    """

    key: bytes
    value: Any


class Batches:
    """A large dict or list, encoded as a series of small JSON texts.

    texts: each is a JSON dict or list with some of the items, or a `LargeItem`, or `STEP`. Iterate
        only once.
    """

    def __init__(self, texts: Iterable[bytes | LargeItem], *, is_dict: bool) -> None:
        self.texts = texts
        self.is_dict = is_dict

    def join(self) -> Any:
        """Return the whole value, as JSON types."""
        chunks = (decode_part(text) for text in self.texts if text is not STEP)
        if self.is_dict:
            return {key: item for chunk in chunks for key, item in chunk.items()}
        return [item for chunk in chunks for item in chunk]


def decode_part(text: bytes | LargeItem) -> Any:
    """Return a chunk of `Batches` as a dict or list of JSON types."""
    if isinstance(text, bytes):
        return _decode(text)
    return {_decode(text.key[:-1]): join(text.value)} if text.key else [join(text.value)]


class SortedBatches(Batches):
    """A large set, encoded as a sorted list. After changing items, sort the whole list again."""


class Deferred:
    """A value that is computed lazily, because computing it can be slow.

    make: returns the value: JSON types, `Batches`, `Deferred` or `Divided`.
    """

    def __init__(self, make: Callable[[], Any]) -> None:
        self.make = make

    def join(self) -> Any:
        """Return the value, as JSON types."""
        return join(self.make())


class Divided(dict[str, Any]):
    """A dict whose items can be `Batches`, `Deferred`, or another `Divided`."""

    def join(self) -> dict[str, Any]:
        """Return the whole dict, as JSON types."""
        return {key: join(item) for key, item in self.items()}


def join(value: Any) -> Any:
    """Return a value as plain JSON types: resolve all `Batches`, `Deferred` and `Divided` in it."""
    return value.join() if isinstance(value, Divided | Batches | Deferred) else value


def is_large(value: Any) -> bool:
    """Return whether a value is or contains `Batches` or `Deferred`, so that `join` may be slow."""
    if isinstance(value, Divided):
        return any(map(is_large, value.values()))
    return isinstance(value, Batches | Deferred)


def is_deferred(value: Any) -> bool:
    """Return whether a value is or contains a `Deferred`, which is computed in one long step."""
    if isinstance(value, Divided):
        return any(map(is_deferred, value.values()))
    return isinstance(value, Deferred)
