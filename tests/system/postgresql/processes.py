"""`Service`: a process with all its descendants, which fails as a whole, like a host."""

import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

MARK = 'SERVICE_FOLDER'
"""The environment variable by which the processes of a service are found."""

TIMEOUT = 10.0
"""Seconds within which killed processes must have ended."""


class Service:
    """A command that runs in a folder of its own.

    Some programs start processes that outlive them: Patroni starts PostgreSQL in this way. They
    are found by an environment variable that they inherit, which contains the folder.

    command: the program and its arguments.
    folder: the folder of its data; created if missing. The output is in `log` there.
    environment: additional environment variables.
    """

    def __init__(
        self,
        command: Sequence[object],
        folder: Path,
        *,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.command = [*map(str, command)]
        self.folder = folder
        self._environment = {**os.environ, **(environment or {}), MARK: str(folder)}
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the command."""
        with (self.folder / 'log').open('ab') as log:
            self._process = subprocess.Popen(
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment,
                start_new_session=True,  # Ctrl-C must reach the experiment only
            )

    def pause(self) -> None:
        """Stop all processes by SIGSTOP, also those that are started meanwhile."""
        paused: set[int] = set()
        while found := self._ids() - paused:
            send(signal.SIGSTOP, found)
            paused |= found

    def resume(self) -> None:
        """Let all paused processes continue."""
        send(signal.SIGCONT, self._ids())

    def resume_others(self) -> None:
        """Let all paused processes continue, except the one that `start` has started."""
        assert self._process is not None
        send(signal.SIGCONT, self._ids() - {self._process.pid})

    def kill(self) -> None:
        """Kill all processes by SIGKILL. Raises `TimeoutError` if they do not end."""
        deadline = time.monotonic() + TIMEOUT
        self.pause()  # so that none of them can react to the end of another one
        while found := self._ids():
            send(signal.SIGKILL, found)
            if self._process is not None:
                self._process.wait(TIMEOUT)
            if time.monotonic() > deadline:
                raise TimeoutError(f'processes {found} did not end after SIGKILL')
            time.sleep(0.01)

    def shut_down(self) -> None:
        """Ask the command to end by SIGTERM, and wait for it. Raises `subprocess.TimeoutExpired`.

        It must have no processes that outlive it.
        """
        assert self._process is not None
        self._process.terminate()
        self._process.wait(TIMEOUT)

    def _ids(self) -> set[int]:
        return ids_of_processes(f'{MARK}={self.folder}'.encode())

    def last_lines(self, count: int) -> list[str]:
        """Return the end of the output."""
        log = self.folder / 'log'
        return log.read_text('utf-8', 'replace').splitlines()[-count:] if log.exists() else []


def ids_of_processes(mark: bytes) -> set[int]:
    """Return the ids of the processes with an environment variable, and of their descendants."""
    found, children = set[int](), dict[int, list[int]]()
    for entry in Path('/proc').glob('[0-9]*'):
        with suppress(OSError):  # it has ended, or belongs to another user
            state, parent, *_ = (entry / 'stat').read_text().rpartition(')')[2].split()
            if state == 'Z':
                continue
            children.setdefault(int(parent), []).append(int(entry.name))
            if mark in (entry / 'environ').read_bytes().split(b'\0'):
                found.add(int(entry.name))
    # The children of PostgreSQL's main process overwrite their environment with a title.
    remaining = [*found]
    while remaining:
        new = {*children.get(remaining.pop(), ())} - found
        found |= new
        remaining += new
    return found


def send(number: signal.Signals, ids: set[int]) -> None:
    """Send a signal to those of the processes that still exist."""
    for pid in ids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
