"""Validation of the parameters of commands and queries, shared by the state machines.

Error messages show the parameters that are expected.
"""

from typing import Annotated, Any, TypeVar

import msgspec
from msgspec import Meta, Struct

from consensual._protocol_versions import EPOCHS
from consensual.raft.errors import InvalidParameters
from consensual.raft.interfaces import Context
from consensual.raft.records import first_number as first_number_of

KEY_LIMIT = 1024
"""Maximum length of a key, in bytes of UTF-8."""

REQUEST_LIMIT = 3 << 19
"""Total bytes of keys and values that fit in a `base64_transaction`: 1.5 MiB, as in etcd."""

ENCODED_LIMIT = REQUEST_LIMIT * 4 // 3 + (1 << 18)
"""Maximum size of a `base64_transaction` as JSON: `REQUEST_LIMIT` in base64, plus field names."""

TTL_LIMIT = 1e9
"""Maximum time to live, in seconds: about 32 years."""

Seconds = Annotated[float, Meta(gt=0, le=TTL_LIMIT)]
"""A time to live: the seconds until a key or a lock expires."""

Index = Annotated[int, Meta(ge=1)]
"""The index of a command: the version of a value, or the token of a lock."""

Parameters = TypeVar('Parameters', bound=Struct)


def decode(name: str, parameters: Any, record_type: type[Parameters]) -> Parameters:
    """Validate the parameters of a command or a query, and return them as a record.

    name: the name of the command or the query, for the error message.

    Raises `InvalidParameters`, which names the expected fields, if the parameters are invalid.
    """
    try:
        return msgspec.convert(parameters, record_type)
    except msgspec.ValidationError as error:
        raise _refusal(name, record_type, error) from error


def decode_text(
    name: str, parameters: Any, decoder: msgspec.json.Decoder[Parameters]
) -> Parameters:
    """Do the same as `decode` for JSON text. The record can keep a part of it as a `msgspec.Raw`.

    parameters: a `msgspec.Raw`, or JSON types, which are encoded first.
    """
    if type(parameters) is not msgspec.Raw:
        parameters = msgspec.json.encode(parameters)
    try:
        return decoder.decode(parameters)
    except msgspec.ValidationError as error:
        raise _refusal(name, decoder.type, error) from error


def _refusal(name: str, record_type: Any, error: Exception) -> InvalidParameters:
    refusal = InvalidParameters(f'{name} takes {_signature(record_type)}: {error}')
    refusal.built_in_signature = (name, *record_type.__struct_fields__)
    return refusal


def _signature(record_type: Any) -> str:
    """Return the names of the fields as in the documentation: {key, value, ttl?}."""
    fields = msgspec.structs.fields(record_type)
    names = [field.name if field.required else f'{field.name}?' for field in fields]
    return f'{{{", ".join(names)}}}'


def check_key(key: str, field: str = 'key') -> None:
    """Raise `ValueError` if the key is empty or too long.

    field: the name of the key's field in the parameters, for the error message.

    Call this in `__post_init__` of a record: msgspec turns the error into a `ValidationError`, and
    `decode` turns that into `InvalidParameters`.
    """
    size = len(key.encode())
    if not 0 < size <= KEY_LIMIT:
        raise ValueError(f'`{field}` must have 1 to {KEY_LIMIT} bytes of UTF-8, not {size}')


def first_number(context: Context) -> int:
    """Return the offset of tokens and revisions, so that they never go back after a loss of data.

    See `raft.core.epochs`. The offset is 0 until protocol version 2 is active.
    """
    if context.protocol_version < EPOCHS:
        return 0
    return first_number_of(context.term)
