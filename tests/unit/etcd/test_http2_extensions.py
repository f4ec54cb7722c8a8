"""A server ignores the frames of extensions (RFC 9113 §5.5)."""

from unittest.mock import Mock

import pytest

http2 = pytest.importorskip('consensual.etcd.grpc.http2')

PREFACE, SETTINGS, PING = b'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n', 4, 6


def frame(kind: int, payload: bytes = b'') -> bytes:
    return len(payload).to_bytes(3) + bytes([kind]) + bytes(5) + payload


@pytest.mark.parametrize('payload', [b'', b'\0\0\0\1u=3'])
def test_frames_of_all_extensions_are_ignored(payload: bytes) -> None:
    extensions = b''.join(frame(kind, payload) for kind in range(10, 256))
    server = http2.Http2(Mock())
    server.feed(PREFACE + frame(SETTINGS) + extensions + frame(PING, b'pingping'))
    while server.handle_frame():
        pass
    assert b'pingping' in server.take_output()
