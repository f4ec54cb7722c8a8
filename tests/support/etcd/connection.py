"""An HTTP/1.1 connection that sends many requests before it reads their answers.

The clients of the standard library wait for each answer. That takes several times as long.
"""

import json
import socket
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

Answer = tuple[int, Any]


class Connection:
    """Posts JSON to paths below /v3/; connects again when the server has closed the connection.

    :param url: the URL of the server
    :param timeout: seconds to wait for each piece of an answer
    """

    def __init__(self, url: str, timeout: float) -> None:
        address = urlsplit(url)
        self._address = address.hostname or 'localhost', address.port or 80
        self._timeout = timeout
        self._socket: socket.socket | None = None

    def close(self) -> None:
        """Close the connection; `send` opens another one."""
        if self._socket is not None:
            self._file.close()
            self._socket.close()
            self._socket = None

    def send(self, requests: Sequence[tuple[Any, ...]]) -> None:
        """Send requests: each is a path, and what its body contains.

        Texts are sent as they are, other objects as JSON.
        """
        if self._socket is None:
            self._socket = socket.create_connection(self._address, self._timeout)
            self._file = self._socket.makefile('rb')
        self._socket.sendall(b''.join(self._request(*request) for request in requests))

    def receive(self) -> Answer:
        """Return the status and the body of the next answer; the status is 0 if there is none."""
        status = self.read_head()
        if not status:
            return 0, 'no answer'
        try:
            text = b''.join(iter(self._read_chunk, b'')) if self._is_chunked else self._read_rest()
        except (OSError, ValueError) as error:
            self.close()
            return 0, f'half an answer: {type(error).__name__}'
        return status, _parsed(text)

    def read_head(self) -> int:
        """Return the status of the next answer, before its body has arrived; 0 if there is none."""
        if self._socket is None:
            return 0
        try:
            _, status, *_ = self._line().split()
            headers = {
                name.lower(): value.strip()
                for name, _, value in (line.partition(b':') for line in iter(self._line, b''))
            }
        except (OSError, ValueError):
            self.close()
            return 0
        self._is_chunked = headers.get(b'transfer-encoding') == b'chunked'
        self._length = int(headers.get(b'content-length', 0))
        return int(status)

    def read_message(self) -> Any:
        """Return the next line of a stream, which is JSON; return the error if there is none."""
        try:
            text = b''
            while not text.endswith(b'\n'):
                if not (chunk := self._read_chunk() if self._is_chunked else self._read_rest()):
                    break
                text += chunk
        except (OSError, ValueError) as error:
            return f'no message: {type(error).__name__}'
        return _parsed(text)

    def _request(self, path: str, *objects: object) -> bytes:
        texts = (item if isinstance(item, str) else json.dumps(item) for item in objects)
        body = '\n'.join(texts).encode()
        return b'POST /v3/%s HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s' % (
            path.encode(),
            self._address[0].encode(),
            len(body),
            body,
        )

    def _line(self) -> bytes:
        return self._file.readline().strip()

    def _read_rest(self) -> bytes:
        length, self._length = self._length, 0
        return self._file.read(length)

    def _read_chunk(self) -> bytes:
        """Return the next chunk, or b'' after the last one."""
        chunk = self._file.read(int(self._line(), 16))
        for _ in iter(self._line, b''):  # the end of the chunk, or the trailers after the last one
            pass
        return chunk


def _parsed(text: bytes) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return text.decode(errors='replace')
