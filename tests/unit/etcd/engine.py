"""Drives `Http2` without a connection, and records what it reports."""

from typing import Any

from consensual.etcd.grpc.header_blocks import RequestHeaders
from consensual.etcd.grpc.http2 import Http2
from tests.support.etcd.frames import PREFACE, Frame, split

NO_ERROR, PROTOCOL_ERROR, FLOW_CONTROL_ERROR, STREAM_CLOSED, FRAME_SIZE_ERROR = 0, 1, 3, 5, 6
CANCEL, COMPRESSION_ERROR, ENHANCE_YOUR_CALM = 8, 9, 11

MAX_WINDOW = (1 << 31) - 1


class Engine:
    """An `Http2` that has received `start`.

    greeting: what it has sent until then.
    events: what it has reported during the latest `send`, apart from `window_opened`.
    """

    def __init__(self, start: bytes = PREFACE) -> None:
        self.http2 = Http2(self)
        self.events: list[tuple[Any, ...]] = []
        self.greeting = self.send(start)

    def send(self, *parts: bytes) -> list[Frame]:
        """Pass bytes of the client to the engine; return the frames that it has sent."""
        self.events = []
        for part in parts:
            self.http2.feed(part)
            while self.http2.handle_frame():
                pass
        return [*split(self.http2.take_output())]

    def stream_opened(self, stream: int, headers: RequestHeaders) -> None:
        self.events.append(('opened', stream, headers))

    def stream_data(self, stream: int, data: bytes) -> None:
        self.events.append(('data', stream, data))

    def stream_ended(self, stream: int) -> None:
        self.events.append(('ended', stream))

    def stream_reset(self, stream: int) -> None:
        self.events.append(('reset', stream))

    def window_opened(self) -> None:
        pass
