"""Joins the pieces of large messages in bounded memory. It has no clock and does no I/O."""

from collections import OrderedDict
from collections.abc import Callable
from itertools import islice

from msgspec import Struct

from consensual.raft.one_way.packets import MAX_LISTED_PIECES, MAX_MESSAGE_SIZE, Packet, foreign

MAX_INCOMPLETE_SIZE = 64 << 20
"""Maximum memory of all incomplete messages, in bytes."""

PIECE_OVERHEAD = 600
"""Bytes that are counted for the bookkeeping of each piece, so that tiny pieces are limited too."""

MAX_IDLE_TIME = 60.0
"""Seconds without a new piece after which a message is discarded: its sender has given up."""

MAX_COMPLETED_NAMES = 4096
"""How many completed messages are remembered. A forgotten message may be delivered again."""


class _Incomplete(Struct):
    count: int
    pieces: dict[int, bytes]
    size: int = 0  # the total length of `pieces`
    extended_at: float = 0.0


class Reassembly:
    """The messages of which some pieces have arrived.

    on_overflow: called when a message is discarded for lack of memory.
    """

    def __init__(self, on_overflow: Callable[[], object]) -> None:
        self._on_overflow = on_overflow
        self._incomplete: OrderedDict[str, _Incomplete] = OrderedDict()  # sorted by `extended_at`
        self._memory = 0  # of `_incomplete`, including the overhead
        self._completed: OrderedDict[str, None] = OrderedDict()

    def add(self, packet: Packet, now: float) -> bytes | None:
        """Store a piece. Return the text of its message if the piece completes it.

        Raises `InvalidMessage`, and discards the message, if the piece cannot belong to it.
        """
        self._discard_idle(now)
        if packet.count == 1:
            return packet.piece
        if packet.name in self._completed:
            return None
        message = self._incomplete.setdefault(packet.name, _Incomplete(packet.count, {}))
        if packet.index in message.pieces:
            return None
        if packet.count != message.count or message.size + len(packet.piece) > MAX_MESSAGE_SIZE:
            self._discard(packet.name)
            raise foreign('its message is too large, or has changed its number of pieces')
        message.pieces[packet.index] = packet.piece
        message.size += len(packet.piece)
        message.extended_at = now
        self._incomplete.move_to_end(packet.name)
        self._memory += len(packet.piece) + PIECE_OVERHEAD
        if len(message.pieces) == message.count:
            return self._complete(packet.name, message)
        while self._memory > MAX_INCOMPLETE_SIZE:
            self._discard(next(iter(self._incomplete)))
            self._on_overflow()
        return None

    def find_missing(self, name: str, count: int) -> list[int]:
        """Return the indexes of the first pieces of a message that have not arrived."""
        if name in self._completed:
            return []
        arrived = self._incomplete[name].pieces if name in self._incomplete else {}
        missing = (index for index in range(count) if index not in arrived)
        return [*islice(missing, MAX_LISTED_PIECES)]

    def _complete(self, name: str, message: _Incomplete) -> bytes:
        self._discard(name)
        self._completed[name] = None
        if len(self._completed) > MAX_COMPLETED_NAMES:
            self._completed.popitem(last=False)
        return b''.join(message.pieces[index] for index in range(message.count))

    def _discard_idle(self, now: float) -> None:
        while self._incomplete:
            name, oldest = next(iter(self._incomplete.items()))
            if now - oldest.extended_at < MAX_IDLE_TIME:
                return
            self._discard(name)

    def _discard(self, name: str) -> None:
        message = self._incomplete.pop(name)
        self._memory -= message.size + len(message.pieces) * PIECE_OVERHEAD
