"""Decodes the header blocks of a connection (HPACK, RFC 7541).

The library hpack supplies the static table and the Huffman code, and is the oracle of the tests.
Its own decoder would double the cost of a call with a deadline. Such a call adds its timeout to the
dynamic table, so a cache of blocks does not help it.
"""

from collections.abc import Mapping
from functools import cache
from itertools import product, starmap

from hpack import (
    Decoder,
    Encoder,
    HPACKDecodingError,
    NeverIndexedHeaderTuple,
    OversizedHeaderListError,
)

RequestHeaders = Mapping[bytes, bytes]

_Field = tuple[bytes, bytes, int]
"""A name, a value, and their size with `FIELD_OVERHEAD`."""

FIELD_OVERHEAD = 32
"""Bytes that each field counts in addition to its name and value (§4.1)."""

TABLE_LIMIT = 4096
"""Maximum size of the dynamic table in bytes: the default of HTTP/2."""

FIRST_DYNAMIC_INDEX = 62
"""The index of the newest entry of the dynamic table (§2.3.3)."""

CACHED_BLOCKS = 32
CACHED_BLOCK_SIZE = 64
"""Maximum number of blocks in a connection's cache, and the maximum size of each in bytes."""

# The first bits of a representation (§6).
INDEXED, NEW_ENTRY, SIZE_UPDATE = 0x80, 0x40, 0x20
HUFFMAN = 0x80

_PADDINGS = frozenset('1' * length for length in range(8))
"""The bits that may follow the last Huffman code of a string (§5.2)."""


class HeaderDecoder:
    """Decodes the blocks of one connection, which it must get in order.

    limit: the maximum size of a block's fields, in bytes (RFC 9113 §6.5.2).
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._table = list(_static_table())  # the field with index 1 is first
        self._capacity = TABLE_LIMIT
        self._size = 0  # of the dynamic entries
        self._changes = 0  # how often the table has changed
        self._cache: dict[bytes, RequestHeaders] = {}  # blocks since the latest change

    def decode(self, block: bytes) -> RequestHeaders:
        """Return the fields of a block. Raises `HPACKError`, after which the decoder is useless."""
        if block in self._cache:
            return self._cache[block]
        changes = self._changes
        try:
            headers = self._read_fields(block)
        except IndexError:
            raise HPACKDecodingError('the block is truncated, or has an unknown index') from None
        if changes != self._changes or len(self._cache) >= CACHED_BLOCKS:
            self._cache.clear()
        elif len(block) <= CACHED_BLOCK_SIZE:
            self._cache[block] = headers
        return headers

    def _read_fields(self, block: bytes) -> RequestHeaders:
        headers: dict[bytes, bytes] = {}
        table = self._table
        room = self._limit
        position = 0
        end = len(block)
        while position < end:
            first = block[position]
            if INDEXED < first < 0xFF:  # the most common case: an index that fits into this byte
                name, value, size = table[first - INDEXED - 1]
                position += 1
            elif first >= INDEXED:  # §6.1
                index, position = _read_integer(block, position, 0x7F)
                if not index:
                    raise HPACKDecodingError('no field has the index 0')
                name, value, size = table[index - 1]
            elif first >= NEW_ENTRY:  # §6.2.1
                field, position = self._read_literal(block, position, 0x3F)
                name, value, size = field
                table.insert(FIRST_DYNAMIC_INDEX - 1, field)
                self._size += size
                self._evict()
            elif first >= SIZE_UPDATE:  # §6.3
                self._capacity, position = _read_integer(block, position, 0x1F)
                if headers or self._capacity > TABLE_LIMIT:  # §4.2
                    raise HPACKDecodingError('the size update is too late or too large')
                self._evict()
                continue
            else:  # §6.2.2, §6.2.3
                (name, value, size), position = self._read_literal(block, position, 0x0F)
            headers[name] = value
            room -= size
            if room < 0:
                raise OversizedHeaderListError('the fields of the block are too large')
        return headers

    def _read_literal(self, block: bytes, position: int, mask: int) -> tuple[_Field, int]:
        """Return a field with a literal value, and the position after it (§6.2)."""
        index, position = _read_integer(block, position, mask)
        if index:
            name = self._table[index - 1][0]
        else:
            name, position = _read_string(block, position)
        value, position = _read_string(block, position)
        return _make_field(name, value), position

    def _evict(self) -> None:
        """After a change of the table, drop its oldest entries until it fits (§4.3, §4.4)."""
        self._changes += 1
        while self._size > self._capacity:
            self._size -= self._table.pop()[2]


def _read_integer(block: bytes, position: int, mask: int) -> tuple[int, int]:
    """Return an integer that begins in the bits of `mask`, and the position after it (§5.1)."""
    number = block[position] & mask
    if number < mask:
        return number, position + 1
    for shift in range(0, 35, 7):  # enough for 32 bits
        position += 1
        number += (block[position] & 0x7F) << shift
        if block[position] < 0x80:
            return number, position + 1
    raise HPACKDecodingError('an integer is too long')


def _read_string(block: bytes, position: int) -> tuple[bytes, int]:
    """Return a string, and the position after it (§5.2)."""
    length, start = _read_integer(block, position, 0x7F)
    end = start + length
    if end > len(block):
        raise HPACKDecodingError('a string is truncated')
    if block[position] < HUFFMAN:
        return block[start:end], end
    return _decode_huffman(block[start:end]), end


def _decode_huffman(data: bytes) -> bytes:
    steps = _huffman_steps()
    string = bytearray()
    bits = ''
    try:
        for digit in data.hex():
            bits, symbol = steps[bits][digit]
            string += symbol
    except KeyError:
        raise HPACKDecodingError('a string contains the code EOS') from None
    if bits not in _PADDINGS:
        raise HPACKDecodingError('a string has invalid padding')
    return bytes(string)


@cache
def _huffman_steps() -> Mapping[str, Mapping[str, tuple[str, bytes]]]:
    """Return a state machine that decodes four bits at a time, given as a hexadecimal digit.

    A state is the start of a code, such as '101'. A step gives the next state, and the symbol that
    it has completed, if any. It cannot complete two, because each code has at least five bits.
    """
    symbols = {_huffman_code(bytes([byte])): bytes([byte]) for byte in range(256)}
    states = {code[:length] for code in symbols for length in range(len(code))}
    steps: dict[str, dict[str, tuple[str, bytes]]] = {state: {} for state in states}
    for state, digit in product(states, range(16)):
        bits = state
        symbol = b''
        for bit in f'{digit:04b}':
            bits += bit
            if bits in symbols:
                symbol = symbols[bits]
                bits = ''
        steps[state][f'{digit:x}'] = bits, symbol
    return steps


def _huffman_code(symbol: bytes) -> str:
    """Return the bits of a code (Appendix B). Eight copies of it take one byte for each bit."""
    field = Encoder().encode([NeverIndexedHeaderTuple(b':authority', 8 * symbol)], huffman=True)
    copies = field[2:]  # after the name's index and the value's length
    return f'{int.from_bytes(copies):0{8 * len(copies)}b}'[: len(copies)]


@cache
def _static_table() -> tuple[_Field, ...]:
    """Return the fields of Appendix A."""
    block = bytes(INDEXED | index for index in range(1, FIRST_DYNAMIC_INDEX))
    return tuple(starmap(_make_field, Decoder().decode(block, raw=True)))


def _make_field(name: bytes, value: bytes) -> _Field:
    return name, value, len(name) + len(value) + FIELD_OVERHEAD
