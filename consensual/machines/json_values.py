"""Reads the values of a key-value store, which are bytes, as JSON types, and compares them."""

from base64 import b64encode
from typing import Any

import msgspec

from consensual.machines.parameters import ENCODED_LIMIT
from consensual.machines.store import from_latin
from consensual.raft.parameters import DEPTH_LIMIT
from consensual.raft.parameters import check as check_json


def decode_value(characters: str) -> Any:
    """Return a stored value as JSON types. `characters` has one character per byte; see `store`.

    Clients of etcd can write any bytes. UTF-8 text that is not JSON is returned as a str, and other
    bytes as {'base64': text}.
    """
    data = characters.encode('latin-1')
    try:
        value = msgspec.json.decode(data)
        if data.count(b'[') + data.count(b'{') > DEPTH_LIMIT:
            # The value may be nested too deeply. Whether it can be decoded then depends on the call
            # stack, so nodes could differ. This check raises at the same depth on every node.
            check_json('value', data.decode(), ENCODED_LIMIT)
    except (msgspec.DecodeError, RecursionError, ValueError):
        text = from_latin(characters)
        return {'base64': b64encode(data).decode()} if text is None else text
    return value


def is_same_json(one: Any, other: Any) -> bool:
    """Return whether two JSON values are equal (RFC 6902 §4.6).

    Numbers are compared by value, so 1 equals 1.0. The order of an object's members is ignored.
    Unlike in Python, true does not equal 1.
    """
    return bool(one == other) and _has_same_booleans(one, other)


def _has_same_booleans(one: Any, equal: Any) -> bool:
    """Return whether two values, for which `==` is true, have booleans in the same places."""
    if isinstance(one, dict):
        return all(_has_same_booleans(item, equal[key]) for key, item in one.items())
    if isinstance(one, list):
        return all(map(_has_same_booleans, one, equal))
    return isinstance(one, bool) is isinstance(equal, bool)
