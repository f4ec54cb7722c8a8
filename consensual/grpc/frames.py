"""Just enough HTTP/2 (RFC 9113) for `port.Relay` to insert a GOAWAY frame between grpcio's frames.

GOAWAY tells a client to use another connection.
"""

HEADER_SIZE = 9
"""Bytes before the payload of a frame. The first three are the size of the payload (§4.1)."""

GOAWAY = b'\0\0\x08\x07\0\0\0\0\0' + b'\x7f\xff\xff\xff' + b'\0\0\0\0'
"""A frame that forbids new calls, but lets all finish that the client has begun (§6.8).

Its payload is the greatest possible id of a stream, and the code for "no error".
"""


class Frames:
    """Tracks the frame boundaries in the bytes that a server sends.

    Headers with more than 16 KiB would take several frames, which must not be separated. The
    responses of a node have no such headers.
    """

    __slots__ = '_has_begun', '_header', '_remaining'

    def __init__(self) -> None:
        self._has_begun = False
        self._header = b''  # the beginning of a header whose rest has not arrived
        self._remaining = 0  # bytes of the present payload

    @property
    def is_at_frame_boundary(self) -> bool:
        """Whether a frame may be inserted now: between two frames, and after the server's first."""
        return self._has_begun and not self._header and not self._remaining

    def feed(self, data: bytes) -> None:
        """Advance over the next bytes that the server has sent."""
        self._has_begun = True
        data, position = self._header + data, self._remaining
        while position + HEADER_SIZE <= len(data):
            position += HEADER_SIZE + int.from_bytes(data[position : position + 3])
        self._header, self._remaining = data[position:], max(position - len(data), 0)
