"""`Http2` and the library h2 get the same valid and damaged frames, and must behave alike.

After each frame, both must have the same events, output and send windows. `DIFFERENCES` lists the
intended exceptions. The code in a GOAWAY frame is left to `test_http2_rules`, because h2 has
`PROTOCOL_ERROR` for more cases, such as invalid HPACK and too many continuations.
"""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any, NamedTuple

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError
from hpack import Decoder, Encoder

from tests.support.etcd import frames as f
from tests.support.etcd.frames import Frame, frame, split
from tests.support.marks import seeds
from tests.unit.etcd.engine import CANCEL, MAX_WINDOW, Engine

PADDED, HAS_PRIORITY = 8, 32


class Reaction(NamedTuple):
    """What an engine has done. Nothing else is compared if it has closed the connection."""

    events: list[tuple[Any, ...]]
    output: list[Frame]
    is_closed: bool = False


CLOSED, NOTHING = Reaction([], [], is_closed=True), Reaction([], [])


class Step(NamedTuple):
    """A frame of the client, and the two reactions.

    is_late: its stream was closed before.
    error: the text of the error with which h2 has closed the connection.
    """

    frame: Frame
    is_late: bool
    ours: Reaction
    theirs: Reaction
    error: str


class Difference(NamedTuple):
    """An intended difference, with frames that show it on a new connection."""

    example: bytes
    matches: Callable[[Step], bool]


def is_late_block(step: Step) -> bool:
    return step.is_late and step.frame.kind in {f.HEADERS, f.CONTINUATION}


CANCELLED_CALL = frame(f.HEADERS, b'\x83', 1, f.END_HEADERS) + frame(f.RESET, CANCEL.to_bytes(4), 1)

DIFFERENCES = {
    'data on a closed stream causes no reset': Difference(
        CANCELLED_CALL + frame(f.DATA, b'x', 1),
        lambda step: step.is_late and step.frame.kind == f.DATA and step.ours == NOTHING,
    ),
    'trailers on a closed stream are discarded': Difference(
        CANCELLED_CALL + frame(f.HEADERS, b'', 1, f.END_HEADERS | f.END_STREAM),
        lambda step: is_late_block(step) and step.ours == NOTHING,
    ),
    'a request on a closed stream ends the connection': Difference(
        CANCELLED_CALL + frame(f.HEADERS, b'\x83', 1, f.END_HEADERS),
        lambda step: is_late_block(step) and step.ours == CLOSED,
    ),
    'a reset of an idle stream is ignored even before the first request': Difference(
        frame(f.RESET, CANCEL.to_bytes(4), 1),
        lambda step: 'RECV_RST_STREAM in state' in step.error and step.ours == NOTHING,
    ),
    'calls continue after a GOAWAY without an error': Difference(
        frame(f.GOAWAY, bytes(8)),
        lambda step: step.error == 'GOAWAY with the code 0' and step.ours == NOTHING,
    ),
    'a push is refused before its header block is complete': Difference(
        frame(f.PUSH, (2).to_bytes(4), 1),
        lambda step: step.frame.kind == f.PUSH and (step.ours, step.theirs) == (CLOSED, NOTHING),
    ),
    'extensions are not validated': Difference(
        frame(10),
        lambda step: step.frame.kind > f.CONTINUATION and step.ours == NOTHING,
    ),
    'priorities are not validated': Difference(
        frame(f.PRIORITY, b'\0\0\0\3\0', 3),
        lambda step: 'depend on itself' in step.error,
    ),
    'content-length is not validated': Difference(
        frame(f.HEADERS, Encoder().encode({'content-length': 'x'}), 3, f.END_HEADERS),
        lambda step: 'content-length' in step.error or 'InvalidBodyLength' in step.error,
    ),
}


class Pair:
    """Both engines on the same connection.

    streams: for each stream that is not closed, whether its response has begun.
    differences: the names of those that have occurred.
    is_closed: one of the engines has closed the connection.
    """

    def __init__(self) -> None:
        self.streams: dict[int, bool] = {}
        self.differences: set[str] = set()
        self.is_closed = False
        self.ours = Engine()
        self.h2 = H2Connection(
            H2Configuration(
                client_side=False, validate_inbound_headers=False, normalize_inbound_headers=False
            )
        )
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(1 << 30)
        self.h2.receive_data(f.PREFACE)
        self.h2.data_to_send()
        self._our_decoder = Decoder()
        self._their_decoder = Decoder()
        self._last_stream = 0

    def send(self, data: bytes, cut: int = 0) -> None:
        """Give one frame to both engines, and compare them. Ours gets it in two parts."""
        (sent,) = split(data)
        stream = sent.stream & MAX_WINDOW  # without the reserved bit
        is_late = stream % 2 == 1 and stream <= self._last_stream and stream not in self.streams
        output = comparable(self.ours.send(data[:cut], data[cut:]), self._our_decoder)
        ours = CLOSED if self.ours.http2.is_closed else Reaction(self.ours.events, output)
        step = Step(sent, is_late, ours, *self._send_to_h2(data))
        if step.ours != step.theirs:
            names = {name for name, each in DIFFERENCES.items() if each.matches(step)}
            assert names, step
            self.differences |= names
        self.is_closed = step.ours.is_closed or step.theirs.is_closed
        for name, stream, *_ in ours.events:
            if name == 'opened':
                self.streams[stream] = False
                self._last_stream = stream
            elif name == 'reset':
                del self.streams[stream]
        if not self.is_closed:
            self._compare_windows()

    def _send_to_h2(self, data: bytes) -> tuple[Reaction, str]:
        try:
            found = self.h2.receive_data(data)
        except (ProtocolError, KeyError) as error:  # `KeyError` for some extensions
            return CLOSED, repr(error)
        reported: list[tuple[Any, ...]] = []
        for event in found:
            match event:
                case events.RequestReceived():
                    reported.append(('opened', event.stream_id, dict(event.headers)))
                case events.DataReceived():
                    reported.append(('data', event.stream_id, event.data))
                case events.StreamEnded():
                    reported.append(('ended', event.stream_id))
                case events.StreamReset():
                    reported.append(('reset', event.stream_id))
                case events.ConnectionTerminated():
                    return CLOSED, f'GOAWAY with the code {event.error_code:d}'
        return Reaction(reported, self._output_of_h2()), ''

    def _output_of_h2(self) -> list[Frame]:
        return comparable([*split(self.h2.data_to_send())], self._their_decoder)

    def _compare_windows(self) -> None:
        for stream in self.streams:
            window = self.h2.local_flow_control_window(stream)
            assert self.ours.http2.room(stream) == min(window, 16384)

    def respond(self, stream: int, random: Random) -> None:
        """Let both engines take the same step of a response, and compare them."""
        ours = self.ours.http2
        action = random.choice(['data', 'data', 'data', 'allow', 'end', 'cancel'])
        if not self.streams[stream]:
            self.streams[stream] = True
            for engine in ours, self.h2:
                engine.send_headers(stream, ((b':status', b'200'),))
        if action == 'data' and ours.room(stream) > 0:
            data = bytes(min(ours.room(stream), random.choice([1, 99_999, 99_999])))
            for engine in ours, self.h2:
                engine.send_data(stream, data)
        elif action == 'allow':
            ours.allow(stream, 100_000)
            if (window := self.h2.remote_flow_control_window(stream)) < 50_000:
                self.h2.increment_flow_control_window(100_000 - window, stream)
        elif action == 'end':
            ours.send_headers(stream, ((b'grpc-status', b'0'),), is_end=True)
            self.h2.send_headers(stream, ((b'grpc-status', b'0'),), end_stream=True)
        if action in {'end', 'cancel'}:
            del self.streams[stream]
            ours.close_stream(stream, is_cancelled=action == 'cancel')
            if self.h2.streams[stream].open:
                self.h2.reset_stream(stream, CANCEL if action == 'cancel' else 0)
        assert comparable(self.ours.send(), self._our_decoder) == self._output_of_h2()
        self._compare_windows()


def comparable(output: list[Frame], decoder: Decoder) -> list[Frame]:
    """Remove what a server may choose: how it compresses, and when it refills the connection."""
    return [
        each._replace(payload=decoder.decode(each.payload)) if each.kind == f.HEADERS else each
        for each in output
        if (each.kind, each.stream) != (f.WINDOW_UPDATE, 0)
    ]


class Client:
    """Draws valid frames. It does not read, so its frames may cross the resets of the server."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._encoder = Encoder()
        self._last_stream = -1
        self._windows: dict[int, int] = {}  # of the requests that have not ended

    def draw(self) -> Iterator[bytes]:
        choice = self._random.choice
        number = choice([1, 9, 5000, 70_000])
        end = choice([0, 0, f.END_STREAM])
        stream = choice([*self._windows] or [0])
        match self._random.randrange(10) if stream else 0:
            case 0 | 1:
                self._last_stream += choice([2, 2, 6])
                if not end:
                    self._windows[self._last_stream] = 65535
                fields = {':method': 'POST', ':path': f'/{number}'}
                yield from self._header_block(self._last_stream, fields, end)
            case 2 | 3 | 4:
                data = self._padded(f.DATA, bytes(choice([0, 5, 16_000])), stream, end)
                self._windows[stream] -= len(data) - 9
                if end or self._windows[stream] < 16384:
                    del self._windows[stream]
                yield data
            case 5:
                del self._windows[stream]
                yield from self._header_block(stream, {'trailer': str(number)}, f.END_STREAM)
            case 6:
                del self._windows[stream]
                yield frame(f.RESET, CANCEL.to_bytes(4), stream)
            case 7:
                yield frame(f.WINDOW_UPDATE, number.to_bytes(4), choice([0, stream]))
            case 8:
                yield f.setting(choice([3, 4, 4, 4, 99]), number)
            case 9:
                ping = frame(f.PING, number.to_bytes(8), flags=choice([0, 1]))
                yield choice([ping, frame(f.PRIORITY, bytes(5), number), frame(99, b'x')])

    def _header_block(self, stream: int, fields: dict[str, str], flags: int) -> Iterator[bytes]:
        block = self._encoder.encode(fields, huffman=self._random.random() < 0.5)
        priority = self._random.choice([b'', bytes(5)])
        if priority:
            flags |= HAS_PRIORITY
        if self._random.random() < 0.7:
            yield self._padded(f.HEADERS, priority + block, stream, flags | f.END_HEADERS)
        else:
            cut = self._random.randrange(len(block))
            yield self._padded(f.HEADERS, priority + block[:cut], stream, flags)
            yield frame(f.CONTINUATION, block[cut:], stream, f.END_HEADERS)

    def _padded(self, kind: int, payload: bytes, stream: int, flags: int) -> bytes:
        size = self._random.choice([None, None, 0, 1, 255])
        if size is None:
            return frame(kind, payload, stream, flags)
        return frame(kind, bytes([size]) + payload + bytes(size), stream, flags | PADDED)


def damage(data: bytes, random: Random) -> list[bytes]:
    """Return what arrives instead of a frame: nothing, copies, or a frame with one change."""
    ((kind, flags, stream, payload),) = split(data)
    match random.randrange(7):
        case 0:
            return [data] * random.choice([0, 2, 5])
        case 1:
            kind = random.randrange(13)
        case 2:
            flags ^= 1 << random.randrange(6)
        case 3:
            stream = random.choice([random.randrange(stream + 4), stream | 1 << 31])
        case 4:
            payload = random.choice([payload[:-1], payload + b'\0', payload + bytes(16384)])
        case 5:
            payload = payload[:-4] + random.choice([0, MAX_WINDOW, MAX_WINDOW + 1]).to_bytes(4)
        case 6:
            position = random.randrange(min(len(payload), 12) + 1)
            payload = payload[:position] + random.randbytes(1) + payload[position + 1 :]
    return [frame(kind, payload, stream, flags)]


def play(random: Random, damage_rate: float) -> Pair:
    pair = Pair()
    client = Client(random)
    for _ in range(40):
        for valid in client.draw():
            for data in damage(valid, random) if random.random() < damage_rate else [valid]:
                pair.send(data, random.randrange(len(data)))
                if pair.is_closed:
                    return pair
        if pair.streams and random.random() < 0.5:
            pair.respond(random.choice([*pair.streams]), random)
    return pair


@pytest.mark.parametrize('seed', seeds(quick=2, more=10, total=50))
def test_valid_frames_have_the_same_effects(seed: int) -> None:
    random = Random(seed)
    for _ in range(10):
        assert not play(random, 0).is_closed


@pytest.mark.parametrize('seed', seeds(quick=3, more=30, total=300))
def test_damaged_frames_have_the_same_effects(seed: int) -> None:
    random = Random(seed)
    pairs = [play(random, 0.15) for _ in range(30)]
    assert any(pair.is_closed for pair in pairs)


@pytest.mark.parametrize('name', DIFFERENCES)
def test_listed_difference_exists(name: str) -> None:
    pair = Pair()
    for kind, flags, stream, payload in split(DIFFERENCES[name].example):
        pair.send(frame(kind, payload, stream, flags))
    assert pair.differences == {name}
