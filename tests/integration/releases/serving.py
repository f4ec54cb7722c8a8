"""Runs `consensual serve` of any release, and sends requests to it."""

import json
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.request import Request, urlopen


@contextmanager
def serving(folder: Path) -> Iterator[str]:
    """Run a node that is killed at the end, so that its write-ahead log remains. Yield its URL."""
    with socket.create_server(('127.0.0.1', 0)) as free:
        url = f'http://127.0.0.1:{free.getsockname()[1]}'
    command = [sys.executable, '-m', 'consensual', 'serve', '--url', url, '--solo', '--data-dir']
    process = subprocess.Popen([*command, folder])
    try:
        while not _is_ready(url):
            assert process.poll() is None
            time.sleep(0.1)
        yield url
    finally:
        process.send_signal(signal.SIGKILL)
        process.wait()


def _is_ready(url: str) -> bool:
    try:
        with urlopen(f'{url}/ready', timeout=5):  # noqa: S310 - it is http
            return True
    except URLError:
        return False


def post(url: str, body: Any = None) -> Any:
    """Send a request; return the answer. Raises `HTTPError`."""
    data = json.dumps(body).encode()
    request = Request(url, data, {'Content-Type': 'application/json'})  # noqa: S310 - it is http
    with urlopen(request, timeout=10) as response:  # noqa: S310
        return json.load(response)
