"""Processes of `consensual serve` that form a cluster on the loopback address."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Self, TypeVar

from consensual.testing.free_ports import free_url

T = TypeVar('T')

ROOT = Path(__file__).parents[3]

TIMEOUT = 60.0
"""Seconds to wait for anything. Only a test that fails waits so long."""


def wait_for(name: str, condition: Callable[[], T | None], seconds: float = TIMEOUT) -> T:
    """Call the condition until its result is true, and return that. Raises `TimeoutError`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f'timed out after {seconds:g} s while waiting for {name}')
        time.sleep(0.05)
    return result


class Nodes:
    """A cluster. As a context manager, it starts the nodes, and kills them at the end.

    folder: for their data and logs.
    options: further options of `serve`.
    """

    def __init__(self, folder: Path, size: int = 3, options: Sequence[str] = ()) -> None:
        self.folder = folder
        self.ports = [free_url().port or 0 for _ in range(size)]
        self.urls = [f'http://127.0.0.1:{port}' for port in self.ports]
        self.endpoints = [f'127.0.0.1:{port}' for port in self.ports]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self._options = options

    def __enter__(self) -> Self:
        try:
            for number in range(len(self.urls)):
                self.start(number)
            self.wait_until_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for number in [*self.processes]:
            self.kill(number)

    def start(self, number: int) -> None:
        """Start a node. If it has run before, it continues with its data."""
        command = [
            *(sys.executable, '-m', 'consensual', 'serve', '--url', self.urls[number]),
            *('--data-dir', str(self.folder / f'n{number}')),
            *('--peers', *self.urls, *self._options),
        ]
        with self.log_of(number).open('ab') as log:
            self.processes[number] = subprocess.Popen(
                command, stdout=log, stderr=log, env={**os.environ, 'PYTHONPATH': str(ROOT)}
            )

    def log_of(self, number: int) -> Path:
        """Return the file with the output of a node."""
        return self.folder / f'n{number}.log'

    def kill(self, number: int) -> None:
        """End a node by SIGKILL."""
        process = self.processes.pop(number)
        process.kill()
        process.wait()

    def ask(self, number: int, path: str, body: Any = None) -> dict[str, Any]:
        """Return the answer of the JSON API to a request; an empty one if there is none."""
        connection = HTTPConnection('127.0.0.1', self.ports[number], timeout=TIMEOUT)
        try:
            connection.request('POST', f'/v3/{path}', json.dumps(body))
            answer: dict[str, Any] = json.load(connection.getresponse())
        except (OSError, HTTPException):
            return {}
        finally:
            connection.close()
        return answer

    def wait_until_ready(self) -> None:
        """Wait until all running nodes answer reads."""
        for number in self.processes:
            wait_for(
                f'node {number}',
                lambda number=number: 'header' in self.ask(number, 'kv/range', {'key': 'YQ=='}),
            )

    def leader(self) -> int:
        """Return the number of the leader, once there is one."""

        def find() -> list[int]:
            statuses = {number: self.ask(number, 'maintenance/status') for number in self.processes}
            return [
                number
                for number, status in statuses.items()
                if status and status.get('leader') == status['header'].get('member_id')
            ]

        return wait_for('a leader', find)[0]
