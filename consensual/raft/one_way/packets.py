"""Encodes and parses packets, and the messages that their pieces form.

The format is permanent; see "Packet format" in the manual. No error quotes a packet, because it may
be another application's secret.
"""

import json
import re
from typing import Any
from zlib import crc32

from msgspec import Struct

from consensual.raft.errors import InvalidMessage

REPLY, ERROR, MISSING = 'reply', 'error', 'missing'
"""The kinds of messages that the transport handles itself."""

UNNAMED = '-'
"""The name of a message that has only one piece."""

FRAMING_SIZE = 60
"""Bytes of each packet that are reserved for the header, the checksum and a line ending."""

MIN_PACKET_SIZE = 1000

MAX_MESSAGE_SIZE = 24 << 20
"""Maximum size of a message in bytes: HTTP's limit of 4 MiB, even if JSON escapes every byte."""

MAX_PIECES = 1 << 15
"""Maximum number of pieces. It suffices for the largest message in the smallest packets."""

MAX_LISTED_PIECES = 64
"""Maximum number of indexes in the reply to a `MISSING` request."""

MAX_ORIGIN_LENGTH = 400
"""Maximum length of a node's URL. A `MISSING` request and its reply must each fit into one packet,
or sending them would need further such requests."""

_ID = '[0-9A-Za-z_-]{1,64}'
_CALL = re.compile(_ID)
_HEADER = re.compile(rb'raft1 (%b) ([0-9a-f]{1,8}) ([0-9a-f]{1,8}) ' % _ID.encode())
_to_json = json.JSONEncoder(separators=(',', ':')).encode  # escapes all but printable ASCII


class Packet(Struct, frozen=True):
    """The piece at `index` of the message `name`, which has `count` pieces."""

    name: str
    index: int
    count: int
    piece: bytes


class Message(Struct, frozen=True):
    """A request, or the answer to a request.

    kind: the number of a `MessageKind`, `MISSING`, `REPLY`, `ERROR`, or a later release's kind.
    call: the random id of a request, which its answer repeats.
    origin: the URL of the node that sent this message.
    """

    kind: int | str
    call: str
    origin: str
    content: Any


def encode_packet(packet: Packet) -> bytes:
    """Return a packet as one line of ASCII, without a line ending."""
    body = b'raft1 %b %x %x %b' % (packet.name.encode(), packet.index, packet.count, packet.piece)
    # The checksum comes last, because a piece can end in a space, and channels often strip lines.
    return b'%b %08x' % (body, crc32(body))


def parse_packet(data: bytes) -> Packet:
    """Parse a packet, ignoring whitespace around it. Raises `InvalidMessage`."""
    body, _, checksum = data.strip().rpartition(b' ')
    if not data.lstrip().startswith(b'raft1 '):
        raise InvalidMessage(
            'it does not begin with "raft1". Hand over exactly the data of one write(), and keep '
            'other traffic off the channel'
        )
    header = _HEADER.match(body)
    if header is None or checksum != b'%08x' % crc32(body):
        raise InvalidMessage(
            'it is damaged or incomplete. Hand over exactly the data of one write(), and lower '
            'packet_size if the channel truncates packets'
        )
    index, count = int(header[2], 16), int(header[3], 16)
    piece = body[header.end() :]
    if not index < count <= MAX_PIECES or len(piece) > MAX_MESSAGE_SIZE:
        raise foreign('its size or its number of pieces is out of range')
    return Packet(header[1].decode(), index, count, piece)


def encode_message(message: Message) -> bytes:
    """Return a message as JSON in printable ASCII."""
    return _to_json([message.kind, message.call, message.origin, message.content]).encode()


def parse_message(text: bytes) -> Message:
    """Parse the joined pieces of a message. Raises `InvalidMessage`."""
    try:
        items = json.loads(text.decode('ascii'))
    except (ValueError, RecursionError):
        raise foreign('its message is not valid JSON') from None
    match items:
        case [int() | str() as kind, str(call), str(origin), content, *_]:
            if _CALL.fullmatch(call) and len(origin) <= MAX_ORIGIN_LENGTH and origin.isprintable():
                return Message(kind, call, origin, content)
    raise foreign('its message has invalid fields')


def parse_missing_request(content: Any) -> tuple[str, int]:
    """Return the name of the message in question, and its count. Raises `InvalidMessage`."""
    match content:
        case [str(name), int(count), *_] if 0 < count <= MAX_PIECES:
            return name, count
    raise foreign('the request for missing pieces is invalid')


def parse_missing_reply(content: Any, count: int) -> list[int]:
    """Return the missing indexes of a message with `count` pieces. Raises `InvalidMessage`."""
    if isinstance(content, list):
        indexes = content[:MAX_LISTED_PIECES]
        if all(type(index) is int and 0 <= index < count for index in indexes):
            return indexes
    raise foreign('the list of missing pieces is invalid')


def foreign(reason: str) -> InvalidMessage:
    """Return the error for data that have a correct checksum, but that no node sends."""
    return InvalidMessage(f'{reason}. No node sends this, so check who can write to the channel')
