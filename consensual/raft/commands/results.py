"""Encodes the results of commands and queries, for clients, REST and watches."""

from contextlib import suppress
from typing import Any

import msgspec
from yarl import URL

from consensual.raft.commands.parameters import check_round_trip, decode
from consensual.raft.errors import ConsensualError, InvalidParameters

_EXACT_TYPES = frozenset([type(None), bool, int, str, msgspec.Raw])
"""The types of results that need no check."""

_ERRORS = TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError


def encode_result(result: Any) -> bytes:
    """Return a result as JSON. Dataclasses, dates, sets and bytes get their usual JSON forms.

    Raises `ConsensualError` if JSON cannot represent the result, or would lose a part of it: the
    encoder writes NaN and infinity as null, and the keys 1 and '1' alike.
    """
    try:
        if result.__class__ in _EXACT_TYPES:
            return _encode(result)
        data = _encode(result)
        if (decoded := decode(data)) != result:
            _check_converted(msgspec.to_builtins(result, enc_hook=_convert), decoded)
    except (*_ERRORS, InvalidParameters) as error:
        raise ConsensualError(
            f'the call succeeded, but its result cannot be sent as JSON: {error}'
        ) from error
    return data


def _check_converted(value: Any, decoded: Any) -> None:
    """Raise `InvalidParameters` if two values of built-in types differ by more than tuples."""
    if value == decoded:
        return
    # The fast path for rows: MessagePack turns tuples into lists, but keeps all keys and floats.
    with suppress(*_ERRORS):  # for example, an integer of more than 64 bits
        if msgspec.msgpack.decode(msgspec.msgpack.encode(value)) == decoded:
            return
    check_round_trip(value, decoded, 'result')


def _convert(value: Any) -> Any:
    """Return a value as JSON types; msgspec calls this for the types that it does not support."""
    if isinstance(value, URL):
        return str(value)
    if isinstance(value, msgspec.Raw):
        return decode(value)
    raise TypeError(f'cannot encode a {type(value).__name__}')


_encode = msgspec.json.Encoder(enc_hook=_convert).encode
