"""The protobuf messages of the API, and their conversion from and to the values of its JSON form.

The classes are made from `protos/descriptors.binpb`, in a pool of their own. Modules that the
compiler of protobuf generates would add etcd's names to the pool of the whole process. Then a
program could not import a client library for etcd, too, because that has the same names.

`google.protobuf.json_format` does the same conversions, but takes several times as long.
"""

from binascii import a2b_base64, b2a_base64
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from importlib.resources import files
from typing import Any, NamedTuple

from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    FieldDescriptorProto,
    FileDescriptorSet,
)
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from consensual.http.etcd.errors import INTERNAL, EtcdError, invalid
from consensual.http.etcd.requests import OPERATION_LIMIT

Conversion = Callable[[Any], Any]

PIECE = 16
"""Items of a list that are encoded at once. Each may have a large value."""

FILES = FileDescriptorSet.FromString(
    (files('consensual.grpc') / 'protos' / 'descriptors.binpb').read_bytes()
).file

POOL = DescriptorPool()
for _file in FILES:
    POOL.Add(_file)

_TYPES: Mapping[str, DescriptorProto] = {
    f'.{file.package}.{message.name}': message for file in FILES for message in file.message_type
}


class Method(NamedTuple):
    """A method of a service.

    request, response: the full names of its types.
    has_many_requests, has_many_responses: whether they are streams.
    """

    request: str
    response: str
    has_many_requests: bool
    has_many_responses: bool


METHODS: Mapping[str, Method] = {
    f'/{file.package}.{service.name}/{method.name}': Method(
        method.input_type, method.output_type, method.client_streaming, method.server_streaming
    )
    for file in FILES
    for service in file.service
    for method in service.method
}
"""All methods, by their paths in gRPC."""


@cache
def class_of(name: str) -> type[Message]:
    """Return the class for the full name of a type, such as `.mvccpb.Event`."""
    return GetMessageClass(POOL.FindMessageTypeByName(name[1:]))


def decode(name: str, data: bytes) -> dict[str, Any]:
    """Return the JSON value of a message with that type. Raises `EtcdError` if it is invalid.

    Integers and enumerations are returned as numbers.
    """
    try:
        message = class_of(name).FromString(data)
    except DecodeError as error:
        raise EtcdError(INTERNAL, f'grpc: error unmarshalling request: {error}') from error
    return _to_json(name, message)


def encode(name: str, fields: Mapping[str, Any]) -> bytes:
    """Return the message with that type for a JSON value."""
    return class_of(name)(**_from_json(name, fields)).SerializeToString()


def encode_in_pieces(name: str, fields: Mapping[str, Any]) -> bytes:
    """Do the same, for a message with long lists. Call this in a thread.

    protobuf holds the GIL while it encodes a message. But a series of messages is also a message,
    which has the items of all their lists.
    """
    lists = {field: value for field, value in fields.items() if isinstance(value, list)}
    pieces = [encode(name, {field: fields[field] for field in fields.keys() - lists.keys()})]
    for field, items in lists.items():
        for start in range(0, len(items), PIECE):
            pieces.append(encode(name, {field: items[start : start + PIECE]}))  # noqa: PERF401
    return b''.join(pieces)


def _to_json(name: str, message: Message) -> dict[str, Any]:
    conversions = _conversions(name, is_to_json=True)
    return {field.name: conversions[field.name](value) for field, value in message.ListFields()}


def _from_json(name: str, fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments for the class of a message. A nested message is a dict, too."""
    conversions = _conversions(name, is_to_json=False)
    return {field: conversions[field](value) for field, value in fields.items()}


@cache
def _conversions(name: str, *, is_to_json: bool) -> Mapping[str, Conversion]:
    """Return the function that converts the value, for each field of a type."""
    return {field.name: _conversion(field, is_to_json=is_to_json) for field in _TYPES[name].field}


def _conversion(field: FieldDescriptorProto, *, is_to_json: bool) -> Conversion:
    convert: Conversion
    match field.type:
        case FieldDescriptorProto.TYPE_MESSAGE:
            convert = partial(_to_json if is_to_json else _from_json, field.type_name)
        case FieldDescriptorProto.TYPE_BYTES:
            convert = _base64 if is_to_json else a2b_base64
        case FieldDescriptorProto.TYPE_INT64 | FieldDescriptorProto.TYPE_UINT64:
            convert = int
        case _:  # protobuf accepts the name and the number of an enumeration's value
            convert = _unchanged
    if field.label != FieldDescriptorProto.LABEL_REPEATED:
        return convert
    if is_to_json and field.type == FieldDescriptorProto.TYPE_MESSAGE:
        return partial(_convert_operations, convert)
    return lambda items: [*map(convert, items)]


def _convert_operations(convert: Conversion, items: Sequence[Message]) -> list[Any]:
    """Convert a list of a transaction. No other request has a list of messages."""
    if len(items) > OPERATION_LIMIT:  # there may be half a million, which would take seconds
        raise invalid('too many operations in txn request')
    return [*map(convert, items)]


def _base64(data: bytes) -> str:
    return b2a_base64(data, newline=False).decode()


def _unchanged(value: Any) -> Any:
    return value
